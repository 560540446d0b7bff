"""The services of a Compose file whose volume is replicated outlive their machine, on a fake DRBD."""

from kybern.api.defaults import apply_defaults
from kybern.api.kinds.apps import STATEFUL_SETS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.resources import DEPLOYMENTS
from tests.unit.cli.compose.converted import converted
from tests.unit.master.cluster import NAMESPACE
from tests.unit.node.volumes import replicated_site
from tests.virtual_time import virtual

FILE = """
services:
  db: {image: postgres, restart: always, volumes: ["rows:/rows"], ports: ["5432:5432"]}
  reader: {image: busybox, restart: always, volumes: ["rows:/rows:ro"]}
volumes:
  rows: {x-kybern: {class: replicated, size: 1g}}
"""


def in_namespace(resource, document):
    document["metadata"]["namespace"] = NAMESPACE
    apply_defaults(resource, document)
    return document


@virtual
async def test_services_that_share_a_replicated_volume_start_again_on_its_other_node(tmp_path, monkeypatch):
    project, site = converted(tmp_path, FILE), replicated_site.Site()
    db, reader = map(in_namespace, (STATEFUL_SETS, DEPLOYMENTS), (each.document for each in project.workloads))
    (claim,) = (each for each in project.shared if each["kind"] == "PersistentVolumeClaim")
    await site.client.create(PERSISTENT_VOLUME_CLAIMS, in_namespace(PERSISTENT_VOLUME_CLAIMS, claim), NAMESPACE)
    await site.client.create(DEPLOYMENTS, reader, NAMESPACE)
    monkeypatch.setattr(replicated_site, "database", lambda *_: db)

    def both_run_on(node):
        return [pod["spec"]["nodeName"] for pod in site.ready()] == [node, node] and site.machines[node].mounted()

    async with site.working(whole=False):
        await site.until(lambda: bool(site.records) and site.record.whole and both_run_on(site.record.primary))
        lost, peer = site.record.primary, site.record.peer
        assert site.findings() == {}
        site.power_off(lost)
        await site.until(lambda: both_run_on(peer))
        assert site.record.primary == peer
