"""Requests on claims that the API refuses, and `--fence` beside the node controller."""

from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from cli.data.volumes.volume_requests import VolumeRequests
from kybern.api import resources, wellknown
from kybern.api.errors import Reason, StatusError
from kybern.api.kinds.core import volumes
from kybern.client.fake import FakeClient
from kybern.clock import LoopClock, run_virtual
from kybern.errors import UserError

UNREACHABLE = {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"}


def taints_after_fencing(meanwhile):
    """The node is changed to `meanwhile` right after the command has first read it."""
    client, changes = FakeClient(LoopClock()), [meanwhile]

    class Api:
        patch = client.patch

        async def read(self, resource, name, namespace=""):
            document = await client.get(resource, name, namespace)
            if resource == resources.NODES and changes:
                client.put(resources.NODES, {"metadata": {"name": "n1"}, **changes.pop()})
            return document

    async def main():
        claim = {"metadata": {"name": "data", "namespace": "default"}, "spec": {"volumeName": "v"}}
        client.put(volumes.PERSISTENT_VOLUME_CLAIMS, claim)
        on_n1 = {volumes.PROVISIONED_BY: volumes.PROVISIONER, volumes.VOLUME_NODE: "n1"}
        client.put(volumes.PERSISTENT_VOLUMES, {"metadata": {"name": "v", "annotations": on_n1}})
        client.put(resources.NODES, {"metadata": {"name": "n1"}, "spec": {}})
        api: Any = Api()
        await VolumeRequests(api, "default", lambda _: None).fence("n1", ["data"])

    run_virtual(main())
    return [taint["key"] for taint in client.all(resources.NODES)[0]["spec"]["taints"]]


def test_fencing_survives_a_conflict_and_keeps_the_other_taint():
    taints = taints_after_fencing({"spec": {"taints": [UNREACHABLE]}})
    assert taints == [UNREACHABLE["key"], wellknown.TAINT_OUT_OF_SERVICE]


def test_a_node_that_returns_meanwhile_is_not_fenced():
    with pytest.raises(UserError, match="node n1 is ready"):
        taints_after_fencing({"spec": {}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}})


@pytest.mark.parametrize(
    ("error", "said"),
    [
        (StatusError(403, Reason.FORBIDDEN, "no"), []),
        (StatusError(503, Reason.SERVICE_UNAVAILABLE, "no answer"), ["data: cancelled"]),
    ],
)
async def test_only_a_request_that_may_have_arrived_is_cancelled(error, said):
    api = Mock(read=AsyncMock(return_value=b'{"metadata": {"name": "data"}}'), patch=AsyncMock(side_effect=error))
    told: list[str] = []
    with pytest.raises(StatusError):
        await VolumeRequests(api, "default", told.append).run("data", action="backup")
    assert told == said
