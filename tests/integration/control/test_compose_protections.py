"""What is added to a Compose project's sites, ports and pods by hand outlasts its commands, on a real API server."""

import pytest

from cli.compose.cluster.objects import ProjectClient
from cli.compose.naming import PROJECT, SERVICE
from cli.compose.verbs.lifecycle import Lifecycle, Scope
from cli.compose.verbs.up import ApplyOptions
from kybern.api.kinds.networking import INGRESSES
from kybern.api.records.ingress.ingress_annotations import NGINX, RATE_LIMIT
from kybern.api.resources import NETWORK_POLICIES, SERVICES
from kybern.errors import UserError
from tests.integration.control.compose_shop import open_shop

ADDED = {
    f"{NGINX}auth-type": "basic",
    f"{NGINX}auth-secret": "users",
    f"{NGINX}whitelist-source-range": "192.0.2.0/24",
    RATE_LIMIT: "3/1h",
}
TLS = [{"hosts": ["*.shop.test"], "secretName": "bought"}]


async def up(shop, sites, port=80):
    await shop.apply(f"expose: [{port}], x-kybern: {{https: [{sites}]}}", options=ApplyOptions())


def is_protected(ingress):
    return ADDED.items() <= ingress["metadata"]["annotations"].items() and ingress["spec"].get("tls") == TLS


async def sites_of(shop):
    return {each["metadata"]["name"]: is_protected(each) for each in await shop.client.all("Ingress")}


async def test_a_protected_site_is_never_open(tmp_path, monkeypatch):
    apply = ProjectClient.apply

    async def checked(client, document, **options):
        stored = await apply(client, document, **options)
        assert stored["kind"] != "Ingress" or options.get("dry_run") or is_protected(stored)
        return stored

    async with open_shop(tmp_path, monkeypatch) as shop:
        await up(shop, "a.shop.test")
        patch = {"metadata": {"annotations": ADDED}, "spec": {"tls": TLS}}
        await shop.client.api.patch(INGRESSES, "a.shop.test", patch, "shop", manager="kubectl")
        monkeypatch.setattr(ProjectClient, "apply", checked)
        await Lifecycle(shop.client, shop).down(Scope(), volumes=True, orphans=False)
        await up(shop, "a.shop.test")
        await up(shop, "b.shop.test")
        assert await sites_of(shop) == {"b.shop.test": True}
        await shop.roll_back()
        assert await sites_of(shop) == {"b.shop.test": True}
        await up(shop, "a.shop.test, www.shop.test", port=81)
        with pytest.raises(UserError, match="added by hand"):
            await up(shop, "")
        assert await sites_of(shop) == {"a.shop.test": True, "www.shop.test": True}
        await Lifecycle(shop.client, shop).down(Scope(), volumes=True, orphans=False, all_data=True)
        assert await sites_of(shop) == {}
        assert "the next apply creates ingress/a.shop.test without auth-secret" in shop.said


RANGES = ["192.0.2.0/24"]
INTERNAL = {"service.beta.kubernetes.io/aws-load-balancer-internal": "true"}
DATA = ("volumes: ['data:/data'], ports: ['8001:80']", "volumes: {data: }")


def is_restricted(service):
    annotations = service["metadata"].get("annotations", {})
    return service["spec"].get("loadBalancerSourceRanges") == RANGES and INTERNAL.items() <= annotations.items()


async def ports_of(shop):
    services = (each for each in await shop.client.all("Service") if each["spec"]["type"] == "LoadBalancer")
    return {each["metadata"]["name"]: is_restricted(each) for each in services}


async def test_a_restricted_port_is_never_open(tmp_path, monkeypatch):
    apply, delete = ProjectClient.apply, ProjectClient.delete

    async def checked(client, document, **options):
        stored = await apply(client, document, **options)
        assert stored.get("spec", {}).get("type") != "LoadBalancer" or options.get("dry_run") or is_restricted(stored)
        return stored

    async def checked_deletion(client, *arguments):
        await delete(client, *arguments)
        assert await ports_of(shop), "a kill would lose the ranges now"

    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply(*DATA)
        patch = {"metadata": {"annotations": INTERNAL}, "spec": {"loadBalancerSourceRanges": RANGES}}
        await shop.client.api.patch(SERVICES, "db-published", patch, "shop", manager="kubectl")
        monkeypatch.setattr(ProjectClient, "apply", checked)
        monkeypatch.setattr(ProjectClient, "delete", checked_deletion)
        for scope in (Scope(), Scope(["db"])):
            await Lifecycle(shop.client, shop).down(scope, volumes=False, orphans=False)
            await shop.apply(*DATA)
        await shop.apply(f"{DATA[0]}, command: other", DATA[1])
        await shop.roll_back()
        assert await ports_of(shop) == {"db-published": True}
        await shop.apply(*DATA, ApplyOptions(renames={"db": "postgres"}), name="postgres")
        assert await ports_of(shop) == {"postgres-published": True}
        await shop.apply(*DATA, ApplyOptions(renames={"postgres": "db"}))
        assert await ports_of(shop) == {"db-published": True}
        await shop.apply("volumes: ['data:/data']", f"  pool: {{image: a, ports: ['8001:80']}}\n{DATA[1]}")
        assert await ports_of(shop) == {"pool-published": True}
        with pytest.raises(UserError, match="would lose what was added by hand"):
            await shop.apply("volumes: ['data:/data']", f"  pool: {{image: a, ports: ['80']}}\n{DATA[1]}")
        monkeypatch.setattr(ProjectClient, "delete", delete)
        await Lifecycle(shop.client, shop).down(Scope(), volumes=True, orphans=False, all_data=True)
        assert await ports_of(shop) == {}


def only(service, *peers):
    rule = {"from": [{"podSelector": peer} for peer in peers]}
    return {"podSelector": {"matchLabels": {SERVICE: service}}, "ingress": [rule], "policyTypes": ["Ingress"]}


@pytest.mark.parametrize(
    ("service", "options", "is_down"),
    [
        ("volumes: ['data:/data']", {"renames": {"db": "postgres"}}, False),
        ("volumes: ['data:/data']", {"prune": True}, False),
        ("volumes: ['data:/data']", {}, True),
        ("ports: ['8001:80']", {"prune": True}, False),
    ],
)
async def test_a_policy_made_by_hand_holds_for_a_services_new_name(tmp_path, monkeypatch, service, options, is_down):
    def among(operator, *names):
        return {"matchExpressions": [{"key": SERVICE, "operator": operator, "values": list(names)}]}

    async def by_hand():
        every = await shop.client.all("NetworkPolicy", f"!{PROJECT}")
        return {each["metadata"]["name"]: each["spec"] for each in every}

    async with open_shop(tmp_path, monkeypatch) as shop:
        await shop.apply(service, DATA[1])
        specs = {
            "db": only("db", {}),
            "cache": only("cache", among("In", "db")),
            "not": only("web", among("NotIn", "db")),
        }
        for name, spec in specs.items():
            await shop.world.client.create(NETWORK_POLICIES, {"metadata": {"name": name}, "spec": spec}, "shop")
        if is_down:
            await Lifecycle(shop.client, shop).down(Scope(), volumes=False, orphans=False)
        with pytest.raises(UserError, match="its `NotIn` lacks postgres"):
            await shop.apply(service, DATA[1], ApplyOptions(**options), name="postgres")
        specs["not"] = only("web", among("NotIn", "db", "postgres"))
        await shop.world.client.patch(NETWORK_POLICIES, "not", {"spec": specs["not"]}, "shop")
        await shop.apply(service, DATA[1], ApplyOptions(**options), name="postgres")
        copies = {"db-postgres": only("postgres", {}), "cache-postgres": only("cache", among("In", "db", "postgres"))}
        assert await by_hand() == specs | copies
        await shop.apply(service, DATA[1], name="postgres")
        assert await by_hand() == specs | copies
