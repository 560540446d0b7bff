"""What the conformance tests since 1.20 ask of the control plane, where no other test shows it (tests/behaviours)."""

from __future__ import annotations

import asyncio
import itertools
from typing import Any

import jwt
import msgspec
import pytest

from kybern.api import discovery, resources
from kybern.api.errors import StatusError
from kybern.api.kinds.admissionregistration import MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS
from kybern.client.interface import EventType, PatchType
from kybern.document import Document
from master.interface import Body, Target, WriteOptions
from tests.integration.apiserver.admitting import webhook
from tests.integration.apiserver.api import ADMIN, Api, deployment, pod
from tests.integration.control import jobs, quotas, workloads
from tests.integration.control.custom_kinds import CRON, GROUP, SCHEMA, SPEC, cron
from tests.integration.control.scenarios import define, play
from tests.integration.control.served import ServedWorld
from tests.integration.control.workloads import kind, template
from tests.unit.master.cluster import NAMESPACE

OPEN = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
EMBEDDED = {**OPEN, "x-kubernetes-embedded-resource": True}
UNDECLARED = "field not declared in schema"
DISCOVERED = """admissionregistration:validatingwebhookconfigurations apiextensions:customresourcedefinitions
apiregistration:apiservices authentication:tokenreviews authorization:selfsubjectaccessreviews coordination:leases
certificates:certificatesigningrequests discovery:endpointslices events:events networking:ingresses node:runtimeclasses
rbac.authorization:clusterroles scheduling:priorityclasses storage:csinodes"""
CRON_TAB = f"apiVersion: {GROUP}/v1\nkind: CronTab\n"


def test_discovery_has_built_in_and_custom_resources_in_both_forms() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        await define(world, SCHEMA)
        registry = world.server.registry
        groups = [*discovery.aggregated_core(registry)["items"], *discovery.aggregated_groups(registry)["items"]]
        aggregated = {
            (group["metadata"].get("name", ""), version["version"], resource["resource"])
            for group in groups
            for version in group["versions"]
            for resource in version["resources"]
        }
        expected = {"": "namespaces", GROUP: "crontabs", "apps": "deployments", "batch": "jobs"}
        expected |= {"autoscaling": "horizontalpodautoscalers", "policy": "poddisruptionbudgets"}
        expected |= {f"{group}.k8s.io": plural for group, plural in (pair.split(":") for pair in DISCOVERED.split())}
        assert aggregated > {(group, "v1", plural) for group, plural in expected.items()}
        assert ("autoscaling", "v2", "horizontalpodautoscalers") in aggregated
        for group, version, plural in aggregated:
            assert plural in {r["name"] for r in (discovery.resource_list(registry, group, version) or {})["resources"]}

    play(steps)


def test_match_conditions_are_stored_and_updated() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        for resource in (MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS):
            await api.create(resource, {"metadata": {"name": "a"}})
            for expression in ("object.metadata.namespace == 'a'", "object.metadata.namespace == 'b'"):
                conditions = [{"name": "c", "expression": expression}]
                document = {"metadata": {"name": "a"}, "webhooks": [webhook("a", matchConditions=conditions)]}
                await api.update(resource, document)
                assert (await api.get(resource, "a"))["webhooks"][0]["matchConditions"] == conditions

    play(steps)


def test_custom_resources_are_listed_and_watched_by_their_selectable_fields() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        await define(world, SCHEMA, selectableFields=[{"jsonPath": ".spec.cron"}])
        served = world.server.registry.find(GROUP, "v1", "crontabs")
        assert served is not None
        async with api.watch(served, fields="spec.cron=x") as watching:
            await api.create(served, cron("a", cron="y"))
            await api.create(served, cron("b", cron="x"))
            assert await watching.next() == (EventType.ADDED, "b")
            assert await api.names(served, fields="spec.cron=x") == ["b"]
            await api.patch(served, "b", {"spec": {"cron": "z"}})
            assert await watching.next() == (EventType.DELETED, "b")

    play(steps)


@pytest.mark.parametrize(
    ("schema", "text", "complaints"),
    [
        (OPEN, "metadata: {name: a}\nspec: {any: 1}", ()),
        (SCHEMA, "metadata: {name: a}\nspec: {cron: x, hosts: [a]}", ()),
        (SCHEMA, "metadata: {name: a}\nunknownField: 1\nspec: {cron: x}", (f".unknownField: {UNDECLARED}",)),
        (OPEN, "metadata: {name: a}\nspec:\n  twice: 1\n  twice: 2", ('line 6: key "twice" already set in map',)),
        (OPEN, "metadata: {name: a, unknownMeta: 1}", (f".metadata.unknownMeta: {UNDECLARED}",)),
        (
            {"type": "object", "properties": {"spec": SPEC, "inner": EMBEDDED}},
            "metadata: {name: a}\ninner: {apiversion: a/v1, kind: B, metadata: {name: b, unknownSubMeta: 1}}",
            (f".inner.metadata.unknownSubMeta: {UNDECLARED}",),
        ),
    ],
    ids=["no-schema", "valid", "extra", "duplicate", "metadata", "embedded"],
)
def test_strict_apply_of_a_custom_resource(schema: Document, text: str, complaints: tuple[str, ...]) -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        await define(world, schema)
        served = world.server.registry.by_kind(CRON.api_version, CRON.kind)
        assert served is not None
        options = WriteOptions(field_manager="test", field_validation="Strict")
        target, body = Target(served, NAMESPACE, "a"), (CRON_TAB + text).encode()
        applying = api.handlers.patch(ADMIN, target, PatchType.APPLY, body, options, force=False)
        if complaints:
            with pytest.raises(StatusError, match="|".join(complaints)):
                await applying
        else:
            await applying
        assert await api.names(served) == ([] if complaints else ["a"])

    play(steps)


def test_strict_create_names_unknown_and_duplicate_fields() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        text = msgspec.json.encode(deployment("web")).replace(b'"replicas":1', b'"other":1,"replicas":1,"replicas":2')
        metadata = msgspec.json.encode(deployment("web")).replace(b'"name":"web"', b'"name":"web","unknownMeta":1')
        target, strict = Target(resources.DEPLOYMENTS, NAMESPACE), WriteOptions(field_validation="Strict")
        for body, complaint in (
            (text, 'unknown field "spec.other", duplicate field "spec.replicas"'),
            (metadata, 'unknown field "metadata.unknownMeta"'),
        ):
            with pytest.raises(StatusError, match=f"strict decoding error: {complaint}"):
                await api.handlers.create(ADMIN, target, Body(body), strict)

    play(steps)


async def bind_to_deployments(api: Api, name: str, spec: Document, **binding: Any) -> None:
    """Put a policy in force for the Deployments of the default namespace."""
    here = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": NAMESPACE}}}
    rule = {"apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"], "operations": ["CREATE"]}
    constraints = {"matchConstraints": {"resourceRules": [rule], **here}}
    await api.create(kind(name), {"metadata": {"name": "a"}, "spec": constraints | spec})
    bound = {"policyName": "a", "matchResources": here, **binding}
    await api.create(kind(f"{name}Binding"), {"metadata": {"name": "a"}, "spec": bound})
    await asyncio.sleep(5)


@pytest.mark.parametrize(
    "spec",
    [
        {
            "validations": [
                # The message adds a number to a text, which must fail neither the policy nor the refusal.
                {"expression": "object.spec.replicas > 1", "messageExpression": "'has ' + object.spec.replicas"},
                {"expression": f"namespaceObject.metadata.name == '{NAMESPACE}'"},
            ]
        },
        {
            "variables": [
                {"name": "replicas", "expression": "object.spec.replicas"},
                {"name": "odd", "expression": "variables.replicas % 2 == 1"},
            ],
            "validations": [{"expression": "variables.replicas > 1"}, {"expression": "variables.odd"}],
        },
    ],
    ids=["plain", "variables"],
)
def test_a_policy_refuses_a_deployment_with_one_replica(spec: Document) -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        await bind_to_deployments(api, "ValidatingAdmissionPolicy", spec, validationActions=["Deny"])
        with pytest.raises(StatusError, match="denied request") as caught:
            await api.create(resources.DEPLOYMENTS, deployment("one"))
        assert (caught.value.code, caught.value.reason) == (422, "Invalid")
        await api.create(resources.DEPLOYMENTS, deployment("three", 3))
        await api.create(kind("ReplicaSet"), deployment("one") | {"kind": "ReplicaSet"})

    play(steps)


def test_a_policy_changes_a_deployments_replicas_and_annotations() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        changes = (
            "spec: Object.spec{replicas: object.spec.replicas + 2}",
            "metadata: Object.metadata{annotations: {'a': 'b'}}",
        )
        mutations = [
            {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": f"\n\tObject{{\n{change}\n}}"}}
            for change in changes
        ]
        await bind_to_deployments(
            api, "MutatingAdmissionPolicy", {"mutations": mutations, "reinvocationPolicy": "Never"}
        )
        created = await api.create(resources.DEPLOYMENTS, deployment("web"))
        assert (created["spec"]["replicas"], created["metadata"]["annotations"]["a"]) == (3, "b")

    play(steps)


def test_a_namespace_gets_and_loses_a_finalizer() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        for finalizers in (["kubernetes", "example.com/a"], ["kubernetes"]):
            namespace = await api.get(resources.NAMESPACES, NAMESPACE)
            await api.update(resources.NAMESPACES, {**namespace, "spec": {"finalizers": finalizers}}, sub="finalize")
            assert (await api.get(resources.NAMESPACES, NAMESPACE))["spec"]["finalizers"] == finalizers

    play(steps)


def test_a_quotas_status_returns_to_its_spec() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        resource, hard = kind("ResourceQuota"), {"cpu": "500m"}

        def reported() -> object:
            return ((world.client.read(resource, "a", NAMESPACE) or {}).get("status") or {}).get("hard")

        await api.create(resource, {"metadata": {"name": "a"}, "spec": {"hard": hard}})
        await world.until(lambda: reported() == hard)
        written = await api.patch(resource, "a", {"status": {"hard": {"cpu": "2"}}}, sub="status")
        assert (written["spec"]["hard"], written["status"]["hard"]) == (hard, {"cpu": "2"})
        await asyncio.sleep(1)
        await world.until(lambda: reported() == hard, within=360)

    play(steps)


def test_a_deleted_custom_resource_gives_its_quota_back_soon() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        await define(world, SCHEMA)
        count = f"count/crontabs.{GROUP}"
        await quotas.limit(world, "q", {count: "1"})
        await world.client.create(CRON, cron(), NAMESPACE)
        await asyncio.sleep(2)
        assert quotas.used(world) == {count: "1"}
        await world.client.delete(CRON, "a", NAMESPACE)
        await world.until(lambda: quotas.used(world) == {count: "0"}, within=10)

    play(steps)


@pytest.mark.parametrize("name", ["Deployment", "ReplicaSet", "ReplicationController"])
def test_the_scale_subresource_changes_the_number_of_pods(name: str) -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        resource, labels = kind(name), {"app": "web"}
        selector = labels if name == "ReplicationController" else {"matchLabels": labels}
        spec = {"replicas": 1, "selector": selector, "template": template()}
        await api.create(resource, {"metadata": {"name": "web"}, "spec": spec})
        await world.until(lambda: len(world.ready()) == 1)
        await asyncio.sleep(5)
        scale = await api.get(resource, "web", sub="scale")
        assert (scale["spec"], scale["status"]) == ({"replicas": 1}, {"replicas": 1, "selector": "app=web"})
        await api.update(resource, {**scale, "spec": {"replicas": 2}}, sub="scale")
        await world.until(lambda: len(world.ready()) == 2)
        await api.patch(resource, "web", {"spec": {"replicas": 4}}, sub="scale")
        await world.until(lambda: len(world.ready()) == 4)

    play(steps)


@pytest.mark.parametrize(
    ("rule", "indexes"),
    [({"succeededCount": 3}, (0, 1, 2)), ({"succeededCount": 2}, (2, 0)), ({"succeededIndexes": "0"}, (1, 0))],
    ids=["all", "count", "indexes"],
)
def test_success_policy(rule: Document, indexes: tuple[int, ...]) -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        await jobs.create(world, 3, successPolicy={"rules": [rule]})
        for index in indexes:
            await asyncio.sleep(30)
            assert not jobs.outcome(world)
            await jobs.end(world, index, 0)
        await world.until(lambda: "Complete" in jobs.outcome(world))
        assert jobs.outcome(world) == {"SuccessCriteriaMet": "SuccessPolicy", "Complete": "SuccessPolicy"}
        assert (jobs.status(world)["succeeded"], jobs.status(world).get("active", 0)) == (len(indexes), 0)

    play(steps)


def test_a_token_is_verified_with_the_issuers_published_keys() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        published = world.server.authenticator.published
        token = (await api.post(resources.SERVICE_ACCOUNTS, "default", "token", {"spec": {}}))["status"]["token"]
        issuer = msgspec.json.decode(published("/.well-known/openid-configuration") or b"")
        keys = jwt.PyJWKSet.from_json((published(issuer["jwks_uri"].removeprefix(issuer["issuer"])) or b"").decode())
        # The token's times are those of the virtual clock.
        unchecked: Any = {f"verify_{claim}": False for claim in ("exp", "nbf", "iat", "aud")}
        key, algorithms = keys[jwt.get_unverified_header(token)["kid"]], issuer["id_token_signing_alg_values_supported"]
        claims = jwt.decode(token, key, algorithms, options=unchecked, issuer=issuer["issuer"])
        assert claims["sub"] == "system:serviceaccount:default:default"

    play(steps)


def test_the_default_service_cidr_has_the_services_range() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        assert (await api.get(kind("ServiceCIDR"), "kubernetes"))["spec"] == {"cidrs": ["10.96.0.0/16"]}

    play(steps)


@pytest.mark.parametrize("overhead", [{"cpu": "10m", "memory": "1Mi"}, None], ids=["overhead", "none"])
def test_a_pod_with_a_runtime_class_is_scheduled(overhead: Document | None) -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        fixed = {"overhead": {"podFixed": overhead}} if overhead else {}
        await api.create(kind("RuntimeClass"), {"metadata": {"name": "vm"}, "handler": "runc", **fixed})
        assert (await api.create(resources.PODS, pod("a", runtimeClassName="vm")))["spec"].get("overhead") == overhead
        await world.until(lambda: len(world.ready()) == 1)

    play(steps)


def test_ephemeral_containers_and_resources_are_replaced_through_their_subresources() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        document = pod("a", schedulerName="none")
        document["spec"]["containers"][0]["resources"] = {"requests": {"cpu": "10m"}}
        document = await api.create(resources.PODS, document)
        for name in ("one", "two"):
            document["spec"].setdefault("ephemeralContainers", []).append({"name": name, "image": "i"})
            document = await api.update(resources.PODS, document, sub="ephemeralcontainers")
        document["spec"]["containers"][0]["resources"] = {"requests": {"cpu": "20m"}}
        await api.update(resources.PODS, document, sub="resize")
        spec = (await api.get(resources.PODS, "a"))["spec"]
        assert [container["name"] for container in spec["ephemeralContainers"]] == ["one", "two"]
        assert spec["containers"][0]["resources"] == {"requests": {"cpu": "20m"}}

    play(steps)


def test_an_eviction_of_the_beta_version_is_taken_in_protobuf() -> None:
    def field(number: int, data: bytes) -> bytes:
        return bytes((number << 3 | 2, len(data))) + data

    async def steps(world: ServedWorld, api: Api) -> None:
        await api.create(resources.PODS, pod("a", schedulerName="none"))
        type_meta = field(1, field(1, b"policy/v1beta1") + field(2, b"Eviction"))
        body = Body(b"k8s\0" + type_meta + field(2, field(1, field(1, b"a"))), "application/vnd.kubernetes.protobuf")
        await api.handlers.create(ADMIN, Target(resources.PODS, NAMESPACE, "a", "eviction"), body, WriteOptions())
        assert await api.names(resources.PODS) == []

    play(steps)


def test_a_pod_is_refused_a_runtime_class_that_is_missing_or_deleted() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        await api.create(kind("RuntimeClass"), {"metadata": {"name": "deleted"}, "handler": "runc"})
        await api.delete(kind("RuntimeClass"), "deleted")
        for name in ("missing", "deleted"):
            with pytest.raises(StatusError, match="RuntimeClass") as caught:
                await api.create(resources.PODS, pod("a", runtimeClassName=name))
            assert caught.value.code == 403

    play(steps)


@pytest.mark.parametrize("name", ["ConfigMap", "Secret"])
def test_data_changes_until_it_is_immutable(name: str) -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        resource, named = kind(name), {"metadata": {"name": "a"}}
        await api.create(resource, {**named, "data": {"a": "YQ=="}})
        fixed = await api.update(resource, {**named, "data": {"b": "Yg=="}, "immutable": True})
        assert (await api.get(resource, "a"))["data"] == {"b": "Yg=="}
        for change in ({"data": {"b": "Yw=="}}, {"immutable": False}):
            with pytest.raises(StatusError, match="immutable") as caught:
                await api.update(resource, {**fixed, **change})
            assert caught.value.code == 422
        await api.update(resource, {**fixed, "metadata": {"name": "a", "labels": {"a": "b"}}})
        assert (await api.delete(resource, "a"))[1]

    play(steps)


def test_the_root_ca_is_put_back_when_it_is_deleted_or_changed() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        def data() -> object:
            return (world.client.read(resources.CONFIG_MAPS, "kube-root-ca.crt", NAMESPACE) or {}).get("data")

        await world.until(lambda: data() is not None)
        published = data()
        await api.delete(resources.CONFIG_MAPS, "kube-root-ca.crt")
        await asyncio.sleep(5)
        assert data() == published
        await api.patch(resources.CONFIG_MAPS, "kube-root-ca.crt", {"data": {"ca.crt": "other"}})
        await asyncio.sleep(5)
        assert data() == published

    play(steps)


def test_a_pod_with_an_inline_csi_volume_is_stored() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        await api.create(
            kind("CSIDriver"), {"metadata": {"name": "d"}, "spec": {"volumeLifecycleModes": ["Ephemeral"]}}
        )
        volume = {"name": "v", "csi": {"driver": "d"}}
        await api.create(resources.PODS, pod("a", schedulerName="none", volumes=[volume]))
        patched = await api.patch(resources.PODS, "a", {"metadata": {"annotations": {"a": "b"}}})
        assert (patched["spec"]["volumes"][0], await api.names(resources.PODS)) == (volume, ["a"])
        await api.delete(resources.PODS, "a")
        assert await api.names(resources.PODS) == []

    play(steps)


def test_a_deleted_namespace_loses_its_services() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        await api.create(resources.NAMESPACES, {"metadata": {"name": "shop"}})
        await api.create(resources.SERVICES, {"metadata": {"name": "a"}, "spec": {"ports": [{"port": 80}]}}, "shop")
        await api.delete(resources.NAMESPACES, "shop")
        await world.until(lambda: world.client.read(resources.NAMESPACES, "shop") is None)
        assert await api.names(resources.SERVICES, "shop") == []

    play(steps)


def test_a_resize_to_equivalent_quantities_changes_nothing() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        document = pod("a", schedulerName="none")
        document["spec"]["containers"][0]["resources"] = {"requests": {"cpu": "1", "memory": "1Gi"}}
        created = await api.create(resources.PODS, document)
        patch = {
            "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "1000m", "memory": "1024Mi"}}}]}
        }
        assert await api.patch(resources.PODS, "a", patch, sub="resize", kind=PatchType.STRATEGIC) == created

    play(steps)


def test_a_daemon_set_rolls_to_a_new_image() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        await workloads.create(world, workloads.DAEMONS, template=template("v1"))
        await world.until(lambda: len(world.ready()) == 2)
        await api.patch(workloads.DAEMONS, "web", {"spec": {"template": template("v2")}})
        await world.until(lambda: workloads.images(world) == {"v2"} and len(world.ready()) == 2)
        assert sorted(revision["revision"] for revision in world.client.all(workloads.REVISIONS)) == [1, 2]

    play(steps)


def test_automount_of_the_pod_overrides_that_of_its_account() -> None:
    async def steps(world: ServedWorld, api: Api) -> None:
        for number, (account, own) in enumerate(itertools.product((None, True, False), repeat=2)):
            name = f"a{number}"
            document = {"metadata": {"name": name}, "automountServiceAccountToken": account}
            await api.create(resources.SERVICE_ACCOUNTS, document)
            created = await api.create(
                resources.PODS, pod(name, serviceAccountName=name, automountServiceAccountToken=own)
            )
            assert ("volumes" in created["spec"]) == (account is not False if own is None else own)

    play(steps)
