"""The labels and taints of the cluster file: how Nodes get and lose them, and who may change them."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from cli.cluster.host import node_descriptions
from kybern.api import errors
from kybern.api.errors import StatusError
from kybern.api.kinds.rbac import ROLE_BINDINGS
from kybern.api.records.nodes.descriptions import APPLIED, KEY, NAME, NAMESPACE, Description, Fields, text_of
from kybern.api.resources import CONFIG_MAPS, NODES
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from master.admission.attributes import AdmissionRequest
from master.admission.plugins.node_restriction import NodeRestriction
from master.auth import users
from master.interface import User
from tests.integration.apiserver.api import N1, Api, forbidden, node

ROLE = "node-role.kubernetes.io/db"
DATABASE = Description(
    Fields({"region": "fsn"}), {"n1": Fields({ROLE: "", "disk": "ssd"}, ["dedicated=db:NoSchedule"])}
)


class Rest(ObjectsClient):
    """The requests of `kybern call describe-nodes`, without a network."""

    def __init__(self, api: Api) -> None:
        self.api, self.writes, self.refused = api, 0, ""
        # Taints that somebody else gives a Node just before it is patched.
        self.racing: list[Any] = []

    async def read(self, resource, name, namespace=""):
        return msgspec.json.encode(await self.api.get(resource, name, namespace))

    async def documents(self, resource, namespace="", **_):
        return [await self.api.get(resource, name) for name in await self.api.names(resource)]

    async def create(self, resource, document, namespace="", **_):
        self.writes += 1
        return await self.api.create(resource, document, namespace)

    async def patch(self, resource, name, patch, namespace="", **_):
        self.writes += 1
        if name == self.refused:
            raise errors.forbidden("nodes", "", name, "a webhook says no")
        if resource == NODES and self.racing:
            await self.api.patch(NODES, name, {"spec": {"taints": [self.racing.pop()]}})
        return await self.api.patch(resource, name, patch, namespace)

    async def describe(self, description: Description, *, dry_run: bool = False) -> list[str]:
        return [": ".join(change) for change in await node_descriptions.apply(self, description, dry_run=dry_run)]

    async def state(self, name: str = "n1") -> tuple[dict[str, str], list[str]]:
        stored = await self.api.get(NODES, name)
        return stored["metadata"].get("labels", {}), [text_of(t) for t in stored.get("spec", {}).get("taints", ())]


@pytest.fixture
async def rest(api: Api) -> Rest:
    await api.bootstrap()
    return Rest(api)


async def test_a_node_is_created_with_its_role_and_taints_each_time_it_registers(api: Api, rest: Rest) -> None:
    await rest.describe(DATABASE)
    assert await node_descriptions.stored(rest) == DATABASE
    for _ in range(2):
        created = await api.as_user(N1).create(NODES, node("n1", taints=[{"key": "own", "effect": "NoSchedule"}]))
        assert created["metadata"]["labels"] == {"region": "fsn", ROLE: "", "disk": "ssd"}
        assert [text_of(taint) for taint in created["spec"]["taints"]] == ["own:NoSchedule", "dedicated=db:NoSchedule"]
        assert await rest.describe(DATABASE) == []
        await api.delete(NODES, "n1")


async def test_a_node_with_a_role_passes_the_second_round_of_admission_after_a_webhook(
    api: Api, rest: Rest, monkeypatch: pytest.MonkeyPatch
) -> None:
    admit = NodeRestriction.admit

    async def twice(plugin: NodeRestriction, request: AdmissionRequest) -> None:
        await admit(plugin, request)
        await admit(plugin, request)

    monkeypatch.setattr(NodeRestriction, "admit", twice)
    await rest.describe(DATABASE)
    await api.as_user(N1).create(NODES, node("n1"))
    assert await rest.state() == ({"region": "fsn", ROLE: "", "disk": "ssd"}, ["dedicated=db:NoSchedule"])


async def test_a_node_gains_no_other_role_and_cannot_get_rid_of_a_taint(api: Api, rest: Rest) -> None:
    await rest.describe(DATABASE)
    n1, forged = api.as_user(N1), {APPLIED: '{"taints": ["quarantine:NoExecute"]}'}
    greedy = {"metadata": {"name": "n1", "labels": {"node-role.kubernetes.io/control-plane": ""}}}
    await forbidden(n1.create(NODES, greedy), "not allowed to modify labels: node-role.kubernetes.io/control-plane")
    created = await n1.create(NODES, {"metadata": {"name": "n1", "annotations": forged}})
    assert "quarantine" not in created["metadata"]["annotations"][APPLIED]
    for patch in ({"metadata": {"annotations": forged}}, {"metadata": {"labels": {ROLE: None}}}, {"spec": None}):
        await forbidden(n1.patch(NODES, "n1", patch), "not allowed to modify")


async def test_changes_and_removals_reach_a_node_and_spare_what_others_have_set(api: Api, rest: Rest) -> None:
    await api.create(NODES, {"metadata": {"name": "n1", "labels": {"theirs": "1", "disk": "hdd"}}})
    changes = await rest.describe(DATABASE, dry_run=True)
    assert rest.writes == 0
    assert {"n1: removing the label disk=hdd", "n1: adding the taint dedicated=db:NoSchedule"} < set(changes)
    rest.racing = [{"key": "dedicated", "value": "theirs", "effect": "NoExecute"}]
    assert await rest.describe(DATABASE) == changes
    labels = {"theirs": "1", "region": "fsn", ROLE: "", "disk": "ssd"}
    assert await rest.state() == (labels, ["dedicated=theirs:NoExecute", "dedicated=db:NoSchedule"])

    writes = rest.writes
    assert (await rest.describe(DATABASE), rest.writes) == ([], writes)
    await api.patch(NODES, "n1", {"metadata": {"labels": {ROLE: None}}})
    assert await rest.describe(DATABASE) == [f"n1: adding the label {ROLE}="]

    await api.patch(NODES, "n1", {"metadata": {"labels": {"disk": "tape"}}})
    await rest.describe(Description())
    assert await rest.state() == ({"theirs": "1", "disk": "tape"}, ["dedicated=theirs:NoExecute"])
    assert APPLIED not in (await api.get(NODES, "n1"))["metadata"].get("annotations", {})


async def test_a_node_whose_change_is_refused_does_not_stop_the_others(api: Api, rest: Rest) -> None:
    for name in ("n1", "n2"):
        await api.create(NODES, node(name))
    rest.refused = "n1"
    with pytest.raises(UserError, match=r"of n1 cannot be changed: .*a webhook says no"):
        await rest.describe(DATABASE)
    assert await rest.state("n2") == ({"region": "fsn"}, [])


async def test_the_description_must_be_valid_and_needs_the_right_to_change_settings(api: Api, rest: Rest) -> None:
    for text, problem in (("{", "is damaged"), ('{"all": {"taints": ["a"]}}', "taints: a: write KEY")):
        with pytest.raises(StatusError, match=problem):
            await api.create(CONFIG_MAPS, {"metadata": {"name": NAME}, "data": {KEY: text}}, NAMESPACE)
    binding = {
        "metadata": {"name": "add-on"},
        "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": "add-on"}],
    }
    await api.create(ROLE_BINDINGS, binding, NAMESPACE)
    add_on = api.as_user(User("add-on", (users.AUTHENTICATED,)))
    await forbidden(
        add_on.create(CONFIG_MAPS, {"metadata": {"name": NAME}, "data": {KEY: "{}"}}, NAMESPACE), "settings"
    )
