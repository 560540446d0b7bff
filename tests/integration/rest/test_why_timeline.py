"""What `kybern why` and `kybern timeline` ask the API server, as different users."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random

import pytest
import yaml

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.kubeconfig import read_access
from kybern.client.memory_store import MemoryStore
from kybern.client.rest import Api as RestApi
from kybern.config.models import Cluster
from master.apiserver.server import ApiServer
from tests.integration.apiserver.api import Api, node, pod
from tests.integration.rest.serving import Served, serve

WHY, TIMELINE = "/kybern/v1/why", "/kybern/v1/timeline"


@pytest.fixture
async def served(tmp_path: Path) -> AsyncIterator[Served]:
    """An API server with a node that is too small for the pod `large`."""
    store = MemoryStore()
    async with ApiServer(store, cluster=Cluster(), rng=Random(1)) as server:
        api = Api(server)
        await api.bootstrap()
        await api.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}})
        await api.create(resources.NODES, node("n1"))
        large = {"name": "c", "image": "kybern/hello:1", "resources": {"requests": {"cpu": "500"}}}
        await api.create(resources.PODS, pod("large", containers=[large]))
        text = "0/1 nodes are available: 1 Insufficient cpu."
        condition = {"type": "PodScheduled", "status": "False", "reason": "Unschedulable", "message": text}
        await api.patch(resources.PODS, "large", {"status": {"conditions": [condition]}}, sub="status")
        labels, c = {"app": "web"}, {"name": "c", "image": "kybern/hello:1"}
        template = {"metadata": {"labels": labels}, "spec": {"containers": [c]}}
        spec = {"selector": {"matchLabels": labels}, "template": template}
        await api.create(resources.DEPLOYMENTS, {"metadata": {"name": "web"}, "spec": spec})
        newer = {"spec": {"template": {"spec": {"containers": [{**c, "image": "kybern/hello:2"}]}}}}
        await api.patch(resources.DEPLOYMENTS, "web", newer)
        # Otherwise starting the server below would count as storing.
        await server.cacher.fresh()
        async with serve(server.handlers, server.authenticator, tmp_path) as running:
            yield running
    await store.close()


def rest(served: Served, user: str = "admin") -> RestApi:
    """The API as the kubeconfig of a user says it; certificates lie beside it."""
    entries = {
        "clusters": ("cluster", {"server": f"https://{served.config.rest_address}", "certificate-authority": "ca.crt"}),
        "users": ("user", {"client-certificate": f"{user}.crt", "client-key": f"{user}.key"}),
        "contexts": ("context", {"cluster": "c", "user": "c"}),
    }
    document = {"current-context": "c", **{k: [{"name": "c", name: v}] for k, (name, v) in entries.items()}}
    file = served.folder / f"{user}.kubeconfig"
    file.write_text(yaml.safe_dump(document))
    return RestApi(read_access([file]))


async def test_why_reports_the_cause(served: Served) -> None:
    explanation = await rest(served).get(WHY, {"kind": "po", "name": "large"})
    assert explanation["state"] == "Broken"
    assert explanation["finding"]["reason"] == "LargerThanAnyNode"
    assert explanation["object"] == {"kind": "Pod", "name": "large", "namespace": "default"}
    assert json.dumps(explanation["unseen"]) == "[]"


async def test_timeline_follows_a_change_from_its_request(served: Served) -> None:
    api = rest(served)
    timeline = await api.get(TIMELINE, {"kind": "deploy", "name": "web"})
    assert timeline["what"] == "got the image kybern/hello:2"
    assert not timeline["done"]
    # Nobody has made its pods yet.
    seconds = {part["step"]: part["seconds"] for part in timeline["steps"]}
    assert seconds.keys() - {"store"} == {"controllers"}
    # Which of the two took longer depends on the machine.
    assert seconds[timeline["longest"]] == max(seconds.values())
    assert sum(part["seconds"] for part in timeline["steps"]) == pytest.approx(timeline["seconds"], abs=0.01)
    waiting = await api.get(TIMELINE, {"kind": "pod", "name": "large"})
    assert [part["step"] for part in waiting["steps"]] == ["scheduler"]
    with pytest.raises(StatusError, match="not for a Node"):
        await api.get(TIMELINE, {"kind": "node", "name": "n1"})


async def test_results_are_limited_to_what_the_user_may_read(served: Served) -> None:
    # A node may read nodes, and no pods but its own.
    with pytest.raises(StatusError) as refused:
        await rest(served, "node").get(WHY, {"kind": "pod", "name": "large"})
    assert refused.value.code == 403
    explanation = await rest(served, "node").get(WHY, {"kind": "node", "name": "n1"})
    assert explanation["object"]["name"] == "n1"


@pytest.mark.parametrize(
    ("query", "code", "words"),
    [
        ({"kind": "pod"}, 400, "the parameter name is missing"),
        ({"kind": "pood", "name": "x"}, 400, "did you mean pod?"),
        ({"kind": "pod", "name": "x", "namspace": "y"}, 400, "unknown parameter 'namspace'"),
        ({"kind": "pod", "name": "larg"}, 404, "did you mean large?"),
    ],
)
async def test_invalid_query_gets_a_clear_error(served: Served, query: dict[str, str], code: int, words: str) -> None:
    with pytest.raises(StatusError) as refused:
        await rest(served).get(WHY, query)
    assert refused.value.code == code
    assert words in refused.value.message
