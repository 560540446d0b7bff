"""What a node does, and writes to the claim, when a driver's volume has grown."""

from unittest.mock import AsyncMock, Mock

import pytest
from grpc import StatusCode

from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.client.fake import FakeClient
from kybern.clock import SystemClock
from node.agent.api_sources import ApiSources
from node.volumes.csi import DriverError
from node.volumes.csi_expansion import NodeExpander
from tests.unit.node.volumes.csi_volumes import pod

POD = pod("a", volumes=[{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}])
PENDING = {
    "allocatedResourceStatuses": {"storage": "NodeResizePending"},
    "conditions": [{"type": "FileSystemResizePending", "status": "True"}],
}


class Rig:
    """A claim of 1Gi whose volume has 2Gi."""

    def __init__(self, mode, status):
        self.client, self.expand = FakeClient(SystemClock()), AsyncMock()
        claim = {
            "metadata": {"name": "data", "namespace": "default"},
            "spec": {"volumeName": "pv", "accessModes": [mode]},
            "status": {"phase": "Bound", "capacity": {"storage": "1Gi"}, **status},
        }
        uid = self.client.put(PERSISTENT_VOLUME_CLAIMS, claim)["metadata"]["uid"]
        spec = {"csi": {"driver": "d", "volumeHandle": "h"}, "capacity": {"storage": "2Gi"}, "claimRef": {"uid": uid}}
        self.client.put(PERSISTENT_VOLUMES, {"metadata": {"name": "pv"}, "spec": spec})
        read = ApiSources(self.client).document
        self.expander = NodeExpander(self.client, read, Mock(expand=self.expand), lambda: [POD], Mock())

    async def grow(self):
        await self.expander.grow(POD)
        return self.client.all(PERSISTENT_VOLUME_CLAIMS)[0]["status"]


@pytest.mark.parametrize(
    ("code", "stage", "errors"),
    [
        (StatusCode.OUT_OF_RANGE, "NodeResizeInfeasible", 1),
        (StatusCode.INTERNAL, "NodeResizePending", 1),
        (StatusCode.DEADLINE_EXCEEDED, "NodeResizePending", 0),
    ],
)
async def test_a_refusal_shows_on_the_claim_and_an_infeasible_one_is_not_repeated(code, stage, errors):
    rig = Rig("ReadWriteOnce", PENDING)
    rig.expand.side_effect = DriverError("too large", code)
    status = await rig.grow()
    assert status["allocatedResourceStatuses"] == {"storage": stage}
    assert sum(c["type"] == "NodeResizeError" and "too large" in c["message"] for c in status["conditions"]) == errors
    rig.expand.side_effect = None
    grown = {"phase": "Bound", "capacity": {"storage": "2Gi"}}
    assert await rig.grow() == (status if stage == "NodeResizeInfeasible" else grown)


@pytest.mark.parametrize(("mode", "calls"), [("ReadWriteMany", 1), ("ReadWriteOnce", 0)])
async def test_a_shared_volume_grows_here_after_another_node_has_finished(mode, calls):
    rig = Rig(mode, {})
    await rig.grow()
    assert rig.expand.await_count == 0
    patch = {"status": {"capacity": {"storage": "2Gi"}}}
    await rig.client.patch(PERSISTENT_VOLUME_CLAIMS, "data", patch, "default", subresource="status")
    for _ in range(2):
        await rig.grow()
    assert rig.expand.await_count == calls
