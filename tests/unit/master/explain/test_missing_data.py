"""Files that a node still has come before a backup, and a backup comes before accepting a loss."""

from pathlib import Path

import pytest

from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.records.nodes import node_findings, volume_faults
from kybern.api.resources import PODS
from kybern.explain.model import State
from kybern.findings import Ref
from kybern.formats.trash import Entry
from kybern.struct import replace
from master.explain.dispatch import concerns
from node.health import directories, trash
from tests.unit.master.explain.databases import database

OTHER = Path("/v/pv2_blog_data")
STRAYS = directories._finding([OTHER, Path("/v/pv_shop_data_1")])
ASIDE = trash._finding([Entry(Path(f"/v/.trash/{path}"), None) for path in ("a/pv2_blog_data", "b/pv_shop_data")])


def report(cluster, node, finding):
    metadata = {"name": node, "annotations": {node_findings.ANNOTATION: node_findings.encode([finding])}}
    cluster.add({"apiVersion": "v1", "kind": "Node", "metadata": metadata})


@pytest.fixture
def cluster():
    cluster = database("ready")
    pod = cluster.read(PODS, "db-0", "shop")
    pod["spec"]["containers"] = [{"name": "c"}]
    waiting = {"reason": "ContainerCreating", "message": "no data"}
    cluster.add(pod | {"status": {"containerStatuses": [{"name": "c", "state": {"waiting": waiting}}]}})
    fault = volume_faults.VolumeFault("VolumeDataMissing", "pv", found="/v/pv_shop_data does not exist")
    metadata = {"name": "e", "namespace": "shop", "annotations": volume_faults.annotations_of(fault)}
    event = {"apiVersion": "v1", "kind": "Event", "metadata": metadata, "reason": "FailedMount", "message": "no data"}
    cluster.add(event | {"involvedObject": {"uid": pod["metadata"]["uid"]}})
    return cluster


@pytest.mark.parametrize("subject", [("pod", "db-0"), ("pvc", "data")])
@pytest.mark.parametrize(
    ("reported", "command"),
    [
        (STRAYS, "sudo kybern volume import data /v/pv_shop_data_1 -n shop --kubeconfig KUBECONFIG"),
        (ASIDE, "kybern volume import data --from-trash b -n shop"),
        (directories._finding([OTHER]), "kybern backup volume restore data -n shop"),
    ],
    ids=["stray", "trash", "backup"],
)
async def test_only_the_step_that_loses_least_is_offered(cluster, subject, reported, command):
    report(cluster, "n2", reported)
    explanation = await cluster.why(*subject, "shop")
    assert explanation.state is State.BROKEN
    assert [finding.next.command for finding in (explanation.finding, *explanation.others)] == [command]
    assert "blog" not in repr(explanation)


async def test_of_several_directories_none_is_taken_for_the_newest(cluster):
    report(cluster, "n2", STRAYS)
    report(cluster, "n3", ASIDE)
    finding = (await cluster.why("pod", "db-0", "shop")).finding
    assert all(f"on node {node}" in finding.cause for node in ("n2", "n3"))
    assert "DIRECTORY" in finding.next.command


async def test_a_tenant_is_told_to_have_newer_files_looked_for_first(cluster):
    cluster.hidden = {"nodes", "persistentvolumes"}
    text = (await cluster.why("pvc", "data", "shop")).finding.next.text
    assert text.index("kybern volume trash") < text.index("restore the backup")


async def test_a_volume_of_a_lost_node_may_have_files_on_another():
    report(cluster := database(None), "n2", STRAYS)
    assert "/v/pv_shop_data_1 on node n2" in (await cluster.why("pvc", "data", "shop")).finding.cause


async def test_the_directories_of_a_node_do_not_concern_its_pods(cluster):
    finding = replace(STRAYS, object=Ref("Node", "n9"))
    assert not concerns(finding, await cluster.why("pod", "db-0", "shop"))
    assert concerns(finding, await cluster.why("node", "n9"))


async def test_a_claim_whose_volume_was_deleted_needs_attention():
    cluster = database("ready")
    volume = cluster.read(PERSISTENT_VOLUMES, "pv", "")
    volume["metadata"] |= {"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["kubernetes.io/pv-protection"]}
    cluster.add(volume)
    assert "needs attention" in (await cluster.why("pvc", "data", "shop")).summary
