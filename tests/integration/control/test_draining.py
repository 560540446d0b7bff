"""How `kybern reset` and `kybern upgrade --drain` empty a node."""

from __future__ import annotations

import pytest

from kybern.api import resources
from kybern.clock import run_virtual
from kybern.errors import UserError
from kybern.host import drain
from tests.integration.control.served import serving
from tests.integration.control.test_evictions import BUDGETS
from tests.integration.control.test_workloads import kind
from tests.unit.master.cluster import NAMESPACE, deployment


def test_a_drain_respects_budgets_and_leaves_daemon_sets() -> None:
    async def main() -> None:
        async with serving() as world, world.reign("m1"):
            client, messages = world.client, list[str]()
            budget = {"minAvailable": 4, "selector": {"matchLabels": {"app": "web"}}}
            await client.create(BUDGETS, {"metadata": {"name": "web"}, "spec": budget}, NAMESPACE)
            await client.create(resources.DEPLOYMENTS, deployment(replicas=4), NAMESPACE)
            spec = {field: deployment("agent")["spec"][field] for field in ("selector", "template")}
            await client.create(kind("DaemonSet"), {"metadata": {"name": "agent"}, "spec": spec}, NAMESPACE)
            await world.until(lambda: len(world.ready(app="web")) == 4 and bool(world.ready(app="agent")))

            def on_n1(app: str) -> list[str]:
                return [pod["metadata"]["uid"] for pod in world.pods(app=app) if pod["spec"].get("nodeName") == "n1"]

            web, agent = on_n1("web"), on_n1("agent")
            assert await drain.cordon(client, "n1")
            assert not await drain.cordon(client, "n1")
            with pytest.raises(UserError, match="n1 is not drained after 300 s, because of pod default/web-"):
                await drain.evict(client, "n1", messages.append)
            assert "disruption budget" in messages[0]
            assert on_n1("web") == web
            await client.patch(BUDGETS, "web", {"spec": {"minAvailable": 3}}, NAMESPACE)
            assert await drain.evict(client, "n1", messages.append) == len(web)
            assert (on_n1("web"), on_n1("agent")) == ([], agent)

    run_virtual(main())
