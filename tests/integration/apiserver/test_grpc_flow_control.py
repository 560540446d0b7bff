"""gRPC calls share the priority levels of the REST API."""

from __future__ import annotations

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from master.apiserver.flowcontrol.fair_queuing import FairQueues, PriorityLevel
from master.apiserver.grpc.server import grpc_server
from tests.integration.apiserver.certificates import Certificates, free_address
from tests.integration.apiserver.grpc_servers import connected


async def test_a_node_is_refused_under_overload_but_renews_its_lease(api, tmp_path):
    certificates, queues = Certificates(tmp_path), FairQueues()
    queues.levels["system"] = PriorityLevel(seats=0, max_seats=0, max_queue_length=0)
    await api.bootstrap()
    server = grpc_server(api.handlers, free_address(), certificates.issue("kube-apiserver", server=True), queues=queues)
    await server.start()
    try:
        async with connected([server.address], certificates.issue("system:node:n1", "system:nodes")) as node:
            with pytest.raises(StatusError) as caught:
                await node.list(resources.PODS, fields="spec.nodeName=n1")
            assert (caught.value.code, caught.value.transient) == (429, True)
            await node.create(resources.LEASES, {"metadata": {"name": "n1"}}, "kube-node-lease")
    finally:
        await server.stop(0)
