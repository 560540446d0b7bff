"""What Kubernetes 1.36 and 1.37 allow without a new field, and the claims for devices that it refuses."""

from contextlib import nullcontext

import msgspec
import pytest

from kybern import reasons
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds import admissionregistration, authentication, rbac
from kybern.api.kinds.batch import JOBS
from kybern.api.kinds.resource import RESOURCE_CLAIM_TEMPLATES, RESOURCE_CLAIMS
from kybern.client.interface import PatchType
from kybern.findings import Finding, Next, Ref
from master.auth import users
from master.health.visibility import visible
from master.interface import User
from tests.integration.apiserver.api import config_map, node, pod, service

ANN = User("ann", (users.AUTHENTICATED,))
BOSS = "system:serviceaccount:default:boss"
IDENTITIES = "authentication.k8s.io"


def container(name="main", **resources):
    return {"name": name, "image": "i", "resources": resources}


async def test_a_services_name_may_begin_with_a_digit(api):
    await api.create(resources.SERVICES, service("2fauth"))
    with pytest.raises(StatusError, match=r"metadata\.name"):
        await api.create(resources.SERVICES, service("2fa.auth"))


@pytest.mark.parametrize(
    ("suspend", "status", "may_change"),
    [
        (True, {}, True),
        (True, {"startTime": "2026-01-01T00:00:00Z", "conditions": [{"type": "Suspended", "status": "True"}]}, True),
        (True, {"startTime": "2026-01-01T00:00:00Z"}, False),
        (True, {"active": 1}, False),
        (False, {}, False),
    ],
)
async def test_the_resources_of_a_suspended_job_change_once_it_has_no_pods(api, suspend, status, may_change):
    template = {"spec": {"restartPolicy": "Never", "containers": [container()]}}
    await api.create(JOBS, {"metadata": {"name": "j"}, "spec": {"suspend": suspend, "template": template}})
    await api.patch(JOBS, "j", {"status": status}, sub="status")

    async def is_accepted(changed):
        try:
            await api.patch(JOBS, "j", {"spec": {"template": {"spec": {"containers": [changed]}}}})
        except StatusError as error:
            assert "immutable" in str(error)
            return False
        return True

    assert await is_accepted(container(requests={"cpu": "5m"})) == may_change
    assert not await is_accepted(container(requests={"cpu": "6m"}) | {"image": "other"})


async def resize(api, **spec):
    return await api.patch(resources.PODS, "a", {"spec": spec}, sub="resize", kind=PatchType.STRATEGIC)


async def test_containers_are_resized_within_what_their_pod_states(api):
    whole = {"requests": {"memory": "64Mi"}, "limits": {"memory": "128Mi"}}
    own = container(requests={"memory": "16Mi"}, limits={"memory": "32Mi"})
    await api.create(resources.PODS, pod("a", resources=whole, containers=[own]))
    resized = await resize(api, containers=[container(limits={"memory": "128Mi"})])
    assert resized["spec"]["containers"][0]["resources"]["limits"] == {"memory": "128Mi"}
    for change, text in (
        ({"containers": [container(limits={"memory": "129Mi"})]}, "less than or equal to pod limits"),
        ({"containers": [container(requests={"memory": "65Mi"})]}, "aggregate container requests"),
        ({"resources": {"limits": {"memory": "256Mi"}}}, "resizes only containers"),
    ):
        with pytest.raises(StatusError, match=text):
            await resize(api, **change)


async def test_an_init_container_is_resized(api):
    await api.create(resources.PODS, pod("a", initContainers=[container("i", requests={"cpu": "1"})]))
    resized = await resize(api, initContainers=[container("i", requests={"cpu": "2"})])
    assert resized["spec"]["initContainers"][0]["resources"]["requests"] == {"cpu": "2"}


def claim(more=None, **exactly):
    return {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "x", **exactly}}], **(more or {})}}


def selecting(expression):
    return claim(selectors=[{"cel": {"expression": expression}}])


@pytest.mark.parametrize(
    ("spec", "text"),
    [
        (claim(adminAccess=True), "admin-access"),
        (selecting("device.nope == 1"), "compilation failed"),
        (claim(allocationMode="All", count=2), "allocationMode is 'All'"),
        (claim({"constraints": [{"requests": ["other"], "matchAttribute": "a.com/b"}]}), "name of a request"),
    ],
)
async def test_an_invalid_claim_for_devices_is_refused_also_in_a_template(api, spec, text):
    for resource, own in ((RESOURCE_CLAIMS, spec), (RESOURCE_CLAIM_TEMPLATES, {"spec": spec})):
        with pytest.raises(StatusError, match=text):
            await api.create(resource, {"metadata": {"name": "c"}, "spec": own})


@pytest.mark.parametrize(
    "spec",
    [
        claim(adminAccess=True),
        claim(allocationMode="All"),
        selecting('device.driver == "a.com" && device.attributes["a.com"].model == "x"'),
        selecting('device.capacity["a.com"].memory.compareTo(quantity("1Gi")) >= 0'),
        claim({"constraints": [{"requests": ["r"], "matchAttribute": "a.com/b"}]}),
    ],
)
async def test_a_valid_claim_for_devices_is_stored(api, spec):
    labels = {"resource.kubernetes.io/admin-access": "true"}
    await api.patch(resources.NAMESPACES, "default", {"metadata": {"labels": labels}})
    assert (await api.create(RESOURCE_CLAIMS, {"metadata": {"name": "c"}, "spec": spec}))["metadata"]["uid"]


async def grant(api, user, *rules):
    """Each rule is an API group, a resource, a verb, and any names."""
    name = f"for-{user.rpartition(':')[2]}"
    documents = [{"apiGroups": [g], "resources": [r], "verbs": [v], "resourceNames": n} for g, r, v, *n in rules]
    await api.create(rbac.CLUSTER_ROLES, {"metadata": {"name": name}, "rules": documents})
    binding = {"roleRef": {"kind": "ClusterRole", "name": name}, "subjects": [{"kind": "User", "name": user}]}
    await api.create(rbac.CLUSTER_ROLE_BINDINGS, {"metadata": {"name": name}, **binding})


async def acting(api, deputy=ANN, **headers):
    pairs = [(f"Impersonate-{name}", value) for name, value in headers.items()]
    user = await api.server.authenticator.impersonated(deputy, pairs)
    # An API worker hands the user on to the main process in this form.
    return api.as_user(msgspec.json.decode(msgspec.json.encode(user), type=User))


async def test_a_deputy_may_do_only_what_both_users_may(api):
    await grant(api, BOSS, ("", "configmaps", "*"))
    lists = [("", resource, "impersonate-on:serviceaccount:list") for resource in ("configmaps", "secrets")]
    await grant(api, "ann", (IDENTITIES, "serviceaccounts", "impersonate:serviceaccount", "boss"), *lists)
    deputy = await acting(api, User=BOSS)
    await api.create(resources.CONFIG_MAPS, config_map("a"))
    assert "a" in await deputy.names(resources.CONFIG_MAPS)
    with pytest.raises(StatusError, match="may not impersonate-on:serviceaccount:create"):
        await deputy.create(resources.CONFIG_MAPS, config_map("b"))
    with pytest.raises(StatusError, match='cannot list resource "secrets"'):
        await deputy.list(resources.SECRETS)
    for headers in ({"User": f"{BOSS}2"}, {"User": BOSS, "Group": "team"}, {"User": "boss"}):
        with pytest.raises(StatusError, match="cannot impersonate"):
            await acting(api, **headers)


@pytest.mark.parametrize("of_boss", [("", "pods", "*"), ("*", "*", "*")])
@pytest.mark.parametrize("verbs", [(), ("get", "list")])
async def test_a_deputy_sees_only_the_findings_that_both_users_may(api, of_boss, verbs):
    await grant(api, BOSS, of_boss)
    reads = [("", "pods", f"impersonate-on:serviceaccount:{verb}") for verb in verbs]
    await grant(api, "ann", (IDENTITIES, "serviceaccounts", "impersonate:serviceaccount"), *reads)
    deputy = await acting(api, User=BOSS)
    finding = Finding(reasons.KEY_MISSING, "A key is missing.", Next("Add it"), Ref("Pod", "default", "a"))
    report = await visible([finding], deputy.user, api.server.authorizer, api.server.registry)
    assert (report.findings, report.complete) == ((finding,) if verbs else (), False)


@pytest.mark.parametrize("verbs", [(), ("get",)])
async def test_a_deputy_grants_only_what_both_users_may(api, verbs):
    await grant(api, BOSS, ("*", "*", "*"))
    on = "impersonate-on:serviceaccount"
    rights = [("", "secrets", f"{on}:{verb}") for verb in verbs], (rbac.ROLES.group, "roles", f"{on}:create")
    await grant(api, "ann", (IDENTITIES, "serviceaccounts", "impersonate:serviceaccount"), *rights[0], rights[1])
    deputy = await acting(api, User=BOSS)
    role = {"metadata": {"name": "r"}, "rules": [{"apiGroups": [""], "resources": ["secrets"], "verbs": ["get"]}]}
    with nullcontext() if verbs else pytest.raises(StatusError, match="not currently held"):
        await deputy.create(rbac.ROLES, role)


async def test_a_deputy_cannot_take_a_group_that_bypasses_roles(api):
    await grant(api, "ann", (IDENTITIES, "*", "impersonate:user-info"))
    assert "team" in (await acting(api, User="bob", Group="team")).user.groups
    for headers in (
        {"Group": "system:masters"},
        {"Group": "kybern:masters"},
        {"User": BOSS},
        {"User": "system:node:a"},
    ):
        with pytest.raises(StatusError, match="cannot impersonate"):
            await acting(api, **{"User": "bob", **headers})


async def test_a_pod_acts_only_as_its_own_node(api):
    await api.create(resources.NODES, node("n1"))
    verbs = (IDENTITIES, "nodes", "impersonate:associated-node"), ("", "nodes", "impersonate-on:associated-node:get")
    await grant(api, BOSS, *verbs)
    on_n1 = User(BOSS, extra=(("authentication.kubernetes.io/node-name", ("n1",)),))
    assert await (await acting(api, on_n1, User="system:node:n1")).get(resources.NODES, "n1")
    with pytest.raises(StatusError, match="cannot impersonate"):
        await acting(api, on_n1, User="system:node:n2")


async def test_a_token_request_may_name_the_uid_of_its_account(api):
    uid = (await api.get(resources.SERVICE_ACCOUNTS, "default"))["metadata"]["uid"]
    assert await api.post(resources.SERVICE_ACCOUNTS, "default", "token", {"metadata": {"uid": uid}, "spec": {}})
    with pytest.raises(StatusError, match="UID") as refusal:
        await api.post(resources.SERVICE_ACCOUNTS, "default", "token", {"metadata": {"uid": "1"}, "spec": {}})
    assert refusal.value.code == 409


async def test_a_pods_token_names_the_pod_and_its_node(api):
    await api.create(resources.NODES, node("n1"))
    await api.create(resources.PODS, pod("a", nodeName="n1"))
    bound = {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": "a"}}
    token = (await api.post(resources.SERVICE_ACCOUNTS, "default", "token", {"spec": bound}))["status"]["token"]
    extra = (await api.create(authentication.TOKEN_REVIEWS, {"spec": {"token": token}}))["status"]["user"]["extra"]
    assert [extra[f"authentication.kubernetes.io/{kind}-name"] for kind in ("pod", "node")] == [["a"], ["n1"]]


async def test_a_binding_clears_the_nomination_and_copies_the_nodes_topology(api):
    zone = {"topology.kubernetes.io/zone": "east"}
    await api.create(resources.NODES, {"metadata": {"name": "n1", "labels": zone}})
    await api.create(resources.PODS, pod("a"))
    await api.patch(resources.PODS, "a", {"status": {"nominatedNodeName": "n1"}}, sub="status")
    await api.post(resources.PODS, "a", "binding", {"metadata": {"name": "a"}, "target": {"name": "n1"}})
    bound = await api.get(resources.PODS, "a")
    assert zone.items() <= bound["metadata"]["labels"].items()
    assert "nominatedNodeName" not in bound["status"]


async def test_no_webhook_is_asked_about_a_review(api):
    webhook = {
        "name": "all.example.com",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "clientConfig": {"service": {"name": "missing", "namespace": "default"}},
        "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"], "operations": ["CREATE"]}],
    }
    configuration = {"metadata": {"name": "all"}, "webhooks": [webhook]}
    await api.create(admissionregistration.VALIDATING_WEBHOOKS, configuration)
    await api.server.lookup.catch_up()
    with pytest.raises(StatusError, match="failed calling webhook"):
        await api.create(resources.CONFIG_MAPS, config_map("a"))
    assert (await api.create(authentication.SELF_SUBJECT_REVIEWS, {}))["status"]["userInfo"]
