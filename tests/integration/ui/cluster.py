"""A cluster to look at: the real API, scheduler and controllers in this process, and nodes that only say that pods run.

python -m tests.integration.ui.cluster    # serves it until Ctrl-C, for work on the dashboard
"""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from pathlib import Path
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.kinds.batch import CRON_JOBS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.kinds.rbac import CLUSTER_ROLE_BINDINGS, ROLE_BINDINGS
from kybern.clock import LoopClock
from kybern.document import Document
from kybern.explain.control_plane import ControlPlane, MasterReport
from master.health.monitor import HealthMonitor
from master.rest.dashboard import FOLDER, Dashboard
from tests.integration.control.served import ServedWorld, serving
from tests.integration.rest.agent import FakeAgent, start_agent
from tests.integration.rest.serving import Served, serve, tls
from tests.integration.ui.faults import break_things
from tests.ports import free_port
from tests.unit.master.cluster import IMAGE_THAT_FAILS, deployment

# Text of users that would be a program if a page took it for HTML.
EVIL = '<img src=x onerror="window.harmed=1">'


@dataclass
class Shown:
    """A served cluster with the token of an administrator."""

    world: ServedWorld
    served: Served
    agent: FakeAgent
    token: str
    # The masters that the cluster is said to have; only m1 runs.
    members: list[str]

    @property
    def url(self) -> str:
        return f"{self.served.url}/ui/"


@contextlib.asynccontextmanager
async def shown() -> AsyncIterator[Shown]:
    """Serve a cluster of two nodes; its time is the real one, so that browsers agree about ages."""
    clock = LoopClock(datetime.now(UTC) - timedelta(seconds=asyncio.get_running_loop().time()))
    members = ["m1"]

    async def gather() -> ControlPlane:
        return ControlPlane(dict.fromkeys(members) | {"m1": MasterReport("m1", True)}, {}, leader="m1")

    with tempfile.TemporaryDirectory() as folder:
        async with (
            serving(clock=clock, start=0.1, stop=0.1) as world,
            world.reign("m1"),
            serve(
                world.server.handlers,
                world.server.authenticator,
                Path(folder),
                monitor=(monitor := HealthMonitor(world.server, gather)),
            ) as served,
        ):
            # The one agent cannot speak for n2, so the checks would keep dialling it.
            monitor.agents = None
            agent, port = FakeAgent(), free_port()
            server = await start_agent(agent, f"127.0.0.1:{port}", tls(Path(folder), "node"))
            for name in ("n1", "n2"):
                await _reach(world, name, port)
            try:
                yield Shown(world, served, agent, await token(world, "admin", "cluster-admin"), members)
            finally:
                await server.stop(0)


async def _reach(world: ServedWorld, node: str, port: int) -> None:
    status = {
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}},
        "nodeInfo": {
            "kubeletVersion": "v1.37.0",
            "osImage": "Debian GNU/Linux 12",
            "containerRuntimeVersion": "docker://20",
        },
    }
    await world.client.patch(resources.NODES, node, {"status": status}, subresource="status")


async def token(world: ServedWorld, name: str, role: str, namespace: str = "") -> str:
    """A token of a new service account with a cluster role, in one namespace or in all."""
    await world.client.create(resources.SERVICE_ACCOUNTS, {"metadata": {"name": name}}, "kube-system")
    binding = {
        "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
        "subjects": [{"kind": "ServiceAccount", "name": name, "namespace": "kube-system"}],
    }
    kind = ROLE_BINDINGS if namespace else CLUSTER_ROLE_BINDINGS
    await world.client.create(kind, binding, namespace)
    token_request: Document = {"spec": {"expirationSeconds": 3600}}
    data = await world.client.create(
        resources.SERVICE_ACCOUNTS, token_request, "kube-system", name=name, subresource="token"
    )
    issued_token: str = msgspec.json.decode(data)["status"]["token"]
    return issued_token


async def fill(world: ServedWorld) -> None:
    """Something of everything that has a page, most of it well."""
    create = world.client.create
    service: dict[str, Any] = {"metadata": {"name": "web"}}
    service["spec"] = {"selector": {"app": "web"}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]}
    web = deployment("web", 3)
    web["metadata"]["annotations"] = {"note": EVIL}
    await create(resources.DEPLOYMENTS, web, "default")
    await create(resources.DEPLOYMENTS, deployment("broken", 1, IMAGE_THAT_FAILS), "default")
    await create(resources.SERVICES, service, "default")
    await create(resources.CONFIG_MAPS, {"metadata": {"name": "settings"}, "data": {"greeting": EVIL}}, "default")
    await create(resources.SECRETS, {"metadata": {"name": "key"}, "stringData": {"password": EVIL}}, "default")
    job = {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "ends"}]}}}
    cron = {"schedule": "0 3 * * *", "jobTemplate": {"spec": job}}
    await create(CRON_JOBS, {"metadata": {"name": "nightly"}, "spec": cron}, "default")
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim["storageClassName"] = "none"
    await create(PERSISTENT_VOLUME_CLAIMS, {"metadata": {"name": "data"}, "spec": claim}, "default")
    await create(resources.CUSTOM_RESOURCE_DEFINITIONS, WIDGETS)
    about = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "broken", "namespace": "default"}
    event = {"metadata": {"name": "broken.1"}, "type": "Warning", "reason": "Failed", "message": EVIL}
    event["involvedObject"] = about
    await create(resources.EVENTS, event, "default")


WIDGETS: Document = {
    "metadata": {"name": "widgets.example.org"},
    "spec": {
        "group": "example.org",
        "scope": "Namespaced",
        "names": {"plural": "widgets", "singular": "widget", "kind": "Widget"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {
                    "openAPIV3Schema": {
                        "type": "object",
                        "properties": {"spec": {"type": "object", "properties": {"colour": {"type": "string"}}}},
                    }
                },
                "additionalPrinterColumns": [{"name": "Colour", "type": "string", "jsonPath": ".spec.colour"}],
            }
        ],
    },
}


async def _play() -> None:
    # Read anew after each change, which shows after a reload.
    read_files = Dashboard.__dict__["_files"].func
    read = lru_cache(maxsize=1)(lambda pages, _: read_files(pages))
    latest = lambda: max(path.stat().st_mtime for path in FOLDER.rglob("*"))  # noqa: E731
    Dashboard._files = property(lambda pages: read(pages, latest()))  # type: ignore[assignment]
    async with shown() as cluster:
        await fill(cluster.world)
        await break_things(cluster.world)
        print(f"{cluster.url}\n{cluster.token}", flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(_play())
