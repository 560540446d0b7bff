"""A deploy is refused if it can foresee that no node can run a service."""

from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from cli.compose.cluster.state import State
from cli.compose.notes import Weight
from cli.compose.observe.servers import Servers, read_servers
from cli.compose.plan.guards import placement
from kybern.api.kinds.core.volumes import PROVISIONED_BY, PROVISIONER
from kybern.api.types import Node
from kybern.api.wellknown import LABEL_HOSTNAME


def node(name, *, ready="True", cordoned=False):
    status = {"conditions": [{"type": "Ready", "status": ready}], "allocatable": {"cpu": "2", "memory": "1Gi"}}
    metadata = {"name": name, "labels": {LABEL_HOSTNAME: name}}
    return msgspec.convert({"metadata": metadata, "spec": {"unschedulable": cordoned}, "status": status}, Node)


def service(on="", *, name="db", claims=("rows",), memory="0", ready=1):
    pod = {
        "containers": [{"name": name, "image": "a", "resources": {"requests": {"memory": memory}}}],
        "volumes": [{"name": each, "persistentVolumeClaim": {"claimName": each}} for each in claims],
        "nodeSelector": {LABEL_HOSTNAME: on} if on else {},
    }
    spec = {"replicas": 1, "template": {"spec": pod}}
    return {"kind": "StatefulSet", "metadata": {"name": name}, "spec": spec, "status": {"readyReplicas": ready}}


def judge(wanted, *present, nodes=None, force=False, foreign=()):
    """Return the guard's notes about the `wanted` workload, while all data is on n1."""
    state = State("shop", {("StatefulSet", each["metadata"]["name"]): each for each in present}, {}, namespace="shop")
    homes = dict.fromkeys(("rows", "dumps"), frozenset({"n1"}))
    servers = Servers(nodes or [node("n1"), node("n2")], homes, frozenset(foreign))
    return list(placement.notes(state, [wanted], servers, force=force))


def test_a_placement_on_the_server_with_the_data_passes():
    assert judge(service("n1"), service()) == []


def test_another_server_stops_the_apply_and_names_the_move():
    (note,) = judge(service("n2"), service("n1"))
    assert note.weight is Weight.BLOCKS
    assert "`kybern backup volume run shop/rows && kybern compose stop db && kybern volume move shop/rows" in note.text


def test_a_service_that_shares_the_volume_moves_too_with_its_other_volumes():
    (note,) = judge(service("n2"), service("n1"), service(name="dumper", claims=("rows", "dumps")))
    assert "stop db dumper && kybern volume move shop/rows shop/dumps --to n2" in note.text


@pytest.mark.parametrize(
    ("wanted", "words"), [(service("n3"), "The cluster has n1 and n2"), (service(memory="2Gi"), "it reserves more")]
)
def test_a_new_service_that_fits_no_server_stops_the_apply(wanted, words):
    (note,) = judge(wanted)
    assert note.weight is Weight.BLOCKS
    assert words in note.text


def test_force_conflicts_applies_a_placement_whose_server_is_yet_to_come():
    (note,) = judge(service("n3"), force=True)
    assert note.weight is Weight.DATA


def test_an_update_stops_while_the_server_with_the_data_takes_no_new_container():
    (note,) = judge(service(), service(), nodes=[node("n1", cordoned=True), node("n2")])
    assert note.weight is Weight.BLOCKS


def test_a_lost_server_does_not_stop_the_apply_and_the_note_names_the_restore():
    (note,) = judge(service("n2"), service("n1", ready=0), nodes=[node("n1", ready="Unknown"), node("n2")])
    assert note.weight is Weight.DATA
    assert "`kybern backup volume restore shop/rows --to n2 --overwrite --fence n1`" in note.text


@pytest.mark.parametrize("ready", ["True", "Unknown"])
def test_a_volume_that_kybern_has_not_provisioned_gets_no_command_that_would_fail(ready):
    (note,) = judge(service("n2"), service("n1"), nodes=[node("n1", ready=ready), node("n2")], foreign=["rows"])
    assert note.text.endswith("is on n1. Kybern cannot move or restore rows, whose data it has not provisioned")


def test_a_move_is_not_advised_if_such_a_volume_would_have_to_go_along():
    (note,) = judge(service("n2"), service("n1"), service(name="dumper", claims=("rows", "dumps")), foreign=["dumps"])
    assert "Kybern cannot move or restore dumps" in note.text


def test_a_volume_that_every_server_reaches_stays_out_of_the_move():
    db, web = service("n2", claims=("rows", "share")), service(name="web", claims=("share", "dumps"))
    (note,) = judge(db, service("n1", claims=("rows", "share")), web, foreign=["share"])
    assert "stop db && kybern volume move shop/rows --to n2" in note.text


async def test_the_volumes_of_unchanged_services_are_read_too_for_their_provisioner():
    local = {"metadata": {"annotations": {PROVISIONED_BY: PROVISIONER}}, "spec": {}}
    volumes = {"rows": local, "share": {"metadata": {}, "spec": {"nfs": {}}}}
    client = Mock(api=Mock(find=AsyncMock(side_effect=lambda _, name, __: volumes[name])))
    state = Mock(claims={name: {"spec": {"volumeName": name}} for name in volumes})
    servers = await read_servers(client, [node("n1"), node("n2")], state, [service("n2")])
    assert servers.foreign == {"share"}


def replicas(count, **spec):
    """A service without volumes whose replicas each need a server of their own."""
    workload = service(claims=())
    workload["spec"]["template"]["spec"]["affinity"] = {"podAntiAffinity": {}}
    workload["spec"] |= {"replicas": count, **spec}
    return workload


def test_fewer_replicas_need_no_server():
    assert judge(replicas(1), replicas(2), nodes=[node("n1", cordoned=True)]) == []


def test_a_global_service_is_updated_on_a_cordoned_server():
    assert judge(service() | {"kind": "DaemonSet"}, service(), nodes=[node("n1", cordoned=True)]) == []


@pytest.mark.parametrize(("ready", "weight"), [("True", Weight.BLOCKS), ("Unknown", Weight.DATA)])
def test_more_replicas_than_servers_stop_the_apply_unless_a_server_is_lost(ready, weight):
    (note,) = judge(replicas(3), nodes=[node("n1"), node("n2", ready=ready)])
    assert "the others do not start" in note.text
    assert note.weight is weight


def test_an_update_that_starts_first_on_full_servers_stops_the_apply():
    (note,) = judge(replicas(2, strategy={"rollingUpdate": {"maxUnavailable": 0}}), replicas(2))
    assert "this update never begins" in note.text
    assert note.weight is Weight.BLOCKS
