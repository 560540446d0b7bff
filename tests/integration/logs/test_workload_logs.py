"""`kybern logs` against a real API server and two agents' real services."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from typing_extensions import override

from cli.util.log_stream import Printer, harmless, show
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.batch import CRON_JOBS, JOBS
from kybern.api.kinds.rbac import CLUSTER_ROLES
from kybern.api.records.ingress.ingress_annotations import ACCESS_LOG
from kybern.api.records.routes.log_records import Line, Notice
from kybern.api.types.ingresses import SERVING
from kybern.api.types.pods import MIRROR
from kybern.client.interface import Propagation
from kybern.client.kubeconfig import read_access
from kybern.client.rest import Api
from kybern.clock import LoopClock
from kybern.document import Document
from kybern.problems import problems
from master.rest.logs.cursor import MAX_LINE_BYTES
from node.agent import log_keeper
from node.runtime.logs import archive
from tests.integration.control.gateways import ROUTES, definition
from tests.integration.control.served import ServedWorld, serving
from tests.integration.logs.site import LogNode, log_node, make, register
from tests.integration.rest.serving import Served, serve
from tests.integration.ui.cluster import token
from tests.ports import free_port
from tests.unit.master.cluster import deployment
from tests.waiting import eventually_async

WEB = {"kind": "deploy", "name": "web", "namespace": "shop"}
HOUR = {"sinceSeconds": "3600"}
JOB = {"template": {"spec": {"restartPolicy": "OnFailure", "containers": [{"name": "main", "image": "x"}]}}}


class Collected(Printer):
    def __init__(self) -> None:
        super().__init__()
        self.lines: list[str] = []
        self.notices: list[str] = []

    @override
    def line(self, line: Line) -> None:
        self.lines.append(f"{line.pod}: {line.text}")

    @override
    def notice(self, notice: Notice) -> None:
        self.notices.append(notice.text)


@dataclass
class Site:
    world: ServedWorld
    served: Served
    n1: LogNode
    n2: LogNode

    def api(self, bearer: str = "") -> Api:
        access = read_access([self.served.kubeconfig()])
        return Api(replace(access, certificate=b"", key=b"", token=bearer) if bearer else access)

    async def logs(self, query: dict[str, str], bearer: str = "") -> Collected:
        collected = Collected()
        await show(self.api(bearer), query, collected)
        return collected

    @contextlib.asynccontextmanager
    async def following(self, query: dict[str, str]) -> AsyncIterator[Collected]:
        collected = Collected()
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(show(self.api(), {**query, "follow": "true"}, collected))
            yield collected
            task.cancel()

    async def open_shop(self) -> None:
        await make(self.world, resources.NAMESPACES, {"metadata": {"name": "shop"}})
        await make(self.world, resources.SERVICE_ACCOUNTS, {"metadata": {"name": "default"}}, "shop")

    async def replica_set(self, name: str) -> Document:
        """That of a new Deployment. All have the same labels."""
        spec = deployment()["spec"]
        owner = await make(self.world, resources.DEPLOYMENTS, {"metadata": {"name": name}, "spec": spec}, "shop")
        reference = {"apiVersion": "apps/v1", "kind": "Deployment", "name": name, "uid": owner["metadata"]["uid"]}
        metadata = {"name": f"{name}-abc", "ownerReferences": [{**reference, "controller": True}]}
        return await make(self.world, resources.REPLICA_SETS, {"metadata": metadata, "spec": spec}, "shop")


@pytest.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    clock = LoopClock(datetime.now(UTC) - timedelta(seconds=asyncio.get_running_loop().time()))
    async with (
        serving(nodes=0, clock=clock) as world,
        serve(world.server.handlers, world.server.authenticator, tmp_path) as served,
        log_node(world, tmp_path, "n1") as n1,
        log_node(world, tmp_path, "n2") as n2,
    ):
        site = Site(world, served, n1, n2)
        await site.open_shop()
        yield site


async def test_since_merges_live_restarted_and_deleted_pods_by_time(site: Site) -> None:
    web, other = await site.replica_set("web"), await site.replica_set("web-admin")
    first = await site.n1.start("shop", "a", web, "1", app="web")
    second = await site.n2.start("shop", "b", web, "2", app="web")
    await site.n1.delete(await site.n1.start("shop", "c", other, "not ours", app="web"))
    await site.n2.start("shop", "d", other, "not ours", app="web")
    site.n1.runtime.write(first.id, "3")
    await site.n1.delete(first)
    await site.n2.restart(second, "4")
    everything = ["a: 1", "b: 2", "a: 3", "b: 4"]
    assert (await site.logs(WEB | HOUR)).lines == everything
    assert (await site.logs(WEB)).lines == ["b: 2", "b: 4"]
    assert (await site.logs(WEB | HOUR | {"kind": "pod", "name": "a"})).lines == ["a: 1", "a: 3"]
    assert (await site.logs(WEB | HOUR | {"node": "n2", "tailLines": "1"})).lines == ["b: 2", "b: 4"]

    await site.world.client.delete(resources.DEPLOYMENTS, "web", "shop")
    await site.world.client.delete(resources.REPLICA_SETS, "web-abc", "shop")
    assert (await site.logs(WEB | HOUR)).lines == everything
    with pytest.raises(StatusError, match="--since 1h"):
        await site.logs(WEB)


async def test_following_takes_up_new_pods_and_restarts_and_outlives_agent_and_master(site: Site) -> None:
    web = await site.replica_set("web")
    first = await site.n1.start("shop", "a", web, "old", "1", app="web")
    async with site.following(WEB | {"tailLines": "1"}) as seen:

        async def shown(line: str) -> None:
            await eventually_async(lambda: line in seen.lines, lambda: f"{line} in {seen.lines} {seen.notices}")

        await shown("a: 1")
        second = await site.n2.start("shop", "b", web, "2", app="web")
        await shown("b: 2")
        await site.n2.restart(second, "3")
        await shown("b: 3")
        await site.n1.stop_agent()
        site.n1.runtime.write(first.id, "4")
        await eventually_async(lambda: any("node n1 does not answer" in notice for notice in seen.notices))
        await site.n1.start_agent()
        await shown("a: 4")
        # As when its time is up, or its master stops.
        sessions = site.served.server._sessions
        await sessions.stop(0)
        site.n1.runtime.write(first.id, "5")
        sessions.stopping = False
        await shown("a: 5")
    assert seen.lines == ["a: 1", "b: 2", "b: 3", "a: 4", "a: 5"]


async def test_runs_that_no_status_names_are_shown_once_and_in_order(site: Site) -> None:
    run = await site.n1.start("shop", "a", await site.replica_set("web"), "1", app="web")
    run = await site.n1.restart(run, "2")
    await site.n1.back_off(run)
    assert (await site.logs(WEB | HOUR)).lines == ["a: 1", "a: 2"]
    async with site.following(WEB) as seen:
        await eventually_async(lambda: "a: 2" in seen.lines)
        for line in "345":
            run = await site.n1.restart(run, line, told=False)
        await site.n1.back_off(run)
        await eventually_async(lambda: "a: 5" in seen.lines)
    assert seen.lines == [f"a: {line}" for line in "12345"]


async def test_a_cronjob_has_the_logs_of_jobs_that_are_gone_and_why_quotes_a_failed_one(site: Site) -> None:
    cron = {"metadata": {"name": "nightly"}, "spec": {"schedule": "0 3 * * *", "jobTemplate": {"spec": JOB}}}
    await make(site.world, CRON_JOBS, cron, "shop")
    for name in ("nightly-29000000", "nightly-report"):
        job = await make(site.world, JOBS, {"metadata": {"name": name}, "spec": JOB}, "shop")
        await site.n1.delete(await site.n1.start("shop", name, job, "no database"), exit_code=1)
    await site.world.client.delete(JOBS, "nightly-29000000", "shop", propagation=Propagation.BACKGROUND)
    found = await site.logs({"kind": "cj", "name": "nightly", "namespace": "shop"} | HOUR)
    assert found.lines == ["nightly-29000000: no database"]

    conditions = [{"type": t, "status": "True", "reason": "BackoffLimitExceeded"} for t in ("FailureTarget", "Failed")]
    status = {"status": {"conditions": conditions, "startTime": job["metadata"]["creationTimestamp"]}}
    await site.world.client.patch(JOBS, "nightly-report", status, "shop", subresource="status")
    query = {"kind": "job", "name": "nightly-report", "namespace": "shop"}
    assert (await site.api().get("/kybern/v1/why", query))["finding"]["lines"] == ["no database"]
    # A Job that has finished is not followed for ever.
    assert (await site.logs(query | HOUR | {"follow": "true"})).lines == ["nightly-report: no database"]
    assert (await site.logs(query | {"follow": "true"})).lines == ["nightly-report: no database"]
    (notice,) = (await site.logs({"kind": "cj", "name": "nightly", "namespace": "shop"})).notices
    assert "`--since 1h`" in notice


async def test_the_right_is_that_to_pods_log_and_a_new_namespace_inherits_nothing(site: Site) -> None:
    await site.n1.delete(await site.n1.start("shop", "a", None, "secret"))
    query = {"kind": "pod", "name": "a", "namespace": "shop"} | HOUR
    for name, allowed in (("logs", "pods/log"), ("pods", "pods")):
        rules = [{"apiGroups": [""], "resources": [allowed], "verbs": ["get", "list"]}]
        await make(site.world, CLUSTER_ROLES, {"metadata": {"name": name}, "rules": rules})
    assert (await site.logs(query, await token(site.world, "reader", "logs", "shop"))).lines == ["a: secret"]
    for name, role, namespace in (("lister", "pods", "shop"), ("neighbour", "logs", "default")):
        with pytest.raises(StatusError, match='cannot get resource "pods/log"'):
            await site.logs(query, await token(site.world, name, role, namespace))

    await site.world.client.delete(resources.NAMESPACES, "shop")
    finalized = {"metadata": {"name": "shop"}, "spec": {"finalizers": []}}
    await site.world.client.update(resources.NAMESPACES, "shop", finalized, subresource="finalize")
    await make(site.world, resources.NAMESPACES, {"metadata": {"name": "shop"}})
    with pytest.raises(StatusError, match="no node has logs of it"):
        await site.logs(query)


async def test_nodes_that_are_down_are_named(site: Site) -> None:
    await site.n1.delete(await site.n1.start("shop", "a", await site.replica_set("web"), "1"))
    address = f"127.0.0.1:{free_port()}"
    await register(site.world, "lost", address, ready="Unknown")
    found = await site.logs(WEB | HOUR)
    assert found.lines == ["a: 1"]
    assert found.notices == [
        "node lost is down, so the logs of its deleted pods are missing",
    ]


async def test_a_kept_log_that_lacks_its_beginning_says_so(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive, "MAX_CONTAINER_BYTES", 100)
    await site.n1.delete(await site.n1.start("shop", "a", None, *"12345"))
    query = {"kind": "pod", "name": "a", "namespace": "shop"} | HOUR
    found = await site.logs(query)
    assert found.lines == ["a: 4", "a: 5"]
    assert ["has kept only the end of a log of a main" in notice for notice in found.notices] == [True]
    assert (await site.logs(query | {"tailLines": "1"})).notices == []


async def test_logs_that_cannot_be_kept_are_a_finding_until_the_folder_works(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reported() -> bool:
        return any(finding.reason == "LogsNotKept" for finding in problems().current())

    monkeypatch.setattr(log_keeper, "_RETRY_INTERVAL", 0.01)
    monkeypatch.setattr(log_keeper, "_DEBOUNCE", 0.01)
    site.n1.keeper.archive.folder.touch()
    async with asyncio.TaskGroup() as tasks:
        keeping = tasks.create_task(site.n1.keeper.run())
        await eventually_async(reported)
        site.n1.keeper.archive.folder.unlink()
        await eventually_async(lambda: not reported())
        keeping.cancel()


@pytest.mark.parametrize("character", ["x", "é"])
async def test_a_long_line_comes_in_parts(site: Site, character: str) -> None:
    text = character * (2 * MAX_LINE_BYTES // len(character.encode()))
    await site.n1.start("shop", "a", None, text)
    lines = (await site.logs({"kind": "pod", "name": "a", "namespace": "shop"})).lines
    assert (len(lines), "".join(line.removeprefix("a: ") for line in lines)) == (3, text)


async def test_bad_requests_name_the_mistake(site: Site) -> None:
    for change, complaint in (
        ({"kind": "secret"}, "controls no pods"),
        ({"name": "a,b"}, "parameter name"),
        ({"namespace": "*"}, "parameter namespace"),
        ({"tail": "1"}, "unknown parameter 'tail'"),
    ):
        with pytest.raises(StatusError, match=complaint):
            await site.logs(WEB | change)


@pytest.mark.parametrize(
    ("written", "shown"),
    [
        ("\x1b[31mred\x1b[0m\tand grüß\r", "red\tand grüß"),
        ("\rdb main | forged", "\\rdb main | forged"),
        ("\x1b[2K\x1b[1G\x1b]0;title\x07db", "db"),
        ("\x1bE\x9b1G\x08\x85\u2028\u202e", "\\x1bE\\x9b1G\\x08\\x85\\u2028\\u202e"),
        ("\x1b\x1b[m[1G", "\\x1b[1G"),
    ],
)
def test_terminal_escapes_cannot_forge_a_prefix(written: str, shown: str) -> None:
    assert harmless(written) == shown


async def test_the_mirror_annotation_counts_only_for_the_own_static_pods_of_a_node(site: Site, tmp_path: Path) -> None:
    own, foreign, unknown = "a" * 32, "b" * 32, "c" * 32
    site.n1.static_pods[own] = {"metadata": {"namespace": "shop", "name": "p0"}}
    site.n1.static_pods[foreign] = {"metadata": {"namespace": "kube-system", "name": "p1"}}
    spec = {"nodeName": site.n1.name, "containers": [{"name": "main", "image": "x"}]}
    for number, value in enumerate((own, foreign, unknown, str(tmp_path / "outside"))):
        metadata = {"name": f"p{number}", "annotations": {MIRROR: value}}
        await site.world.client.create(resources.PODS, {"metadata": metadata, "spec": spec}, "shop")
    ordinary = await site.n1.start("shop", "ordinary", None)
    assert site.n1.keeper.archive.noted() == {own, ordinary.pod.uid}
    assert not (tmp_path / "outside.json").exists()


async def test_access_log_of_an_ingress_is_merged_over_the_nodes(site: Site) -> None:
    world, query = site.world, {"kind": "ingress", "name": "web", "namespace": "shop"}
    for node in (site.n1, site.n2):
        await world.client.patch(resources.NODES, node.name, {"metadata": {"labels": {SERVING: "true"}}})
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    document = {"metadata": {"name": "web"}, "spec": {"ingressClassName": "other", "defaultBackend": backend}}
    ingress = await make(world, resources.INGRESSES, document, "shop")
    with pytest.raises(StatusError, match=r"annotate --overwrite ingress/web kybern\.io/access-log=true"):
        await site.logs(query)
    await world.client.patch(resources.INGRESSES, "web", {"metadata": {"annotations": {ACCESS_LOG: "true"}}}, "shop")
    site.n1.serve(ingress | {"metadata": ingress["metadata"] | {"uid": "of-an-earlier-tenant"}}, 1, "GET /theirs 1")
    for second, node in enumerate((site.n1, site.n2, site.n1), 1):
        node.serve(ingress, second, f"GET /{second} 1")
    past = [f"{site.n1.name}: GET /1 1ms", f"{site.n2.name}: GET /2 1ms", f"{site.n1.name}: GET /3 1ms"]
    assert (await site.logs(query)).lines == past
    with pytest.raises(StatusError, match="forbidden"):
        await site.logs(query, await token(world, "neighbour", "admin", "default"))
    async with site.following(query) as followed:
        await eventually_async(lambda: len(followed.lines) == 3)
        site.n2.serve(ingress, 4, "GET /4 1")
        await eventually_async(lambda: len(followed.lines) > 3)
        assert followed.lines == [*past, f"{site.n2.name}: GET /4 1ms"]
    await site.n2.stop_agent()
    incomplete = await site.logs(query)
    await site.n2.start_agent()
    assert incomplete.lines == past[::2]
    assert f"node {site.n2.name} does not answer, so its requests are missing" in incomplete.notices[0]
    await site.n2.stop_agent()
    await site.n2.start_agent()


async def test_a_route_has_an_access_log_too(site: Site) -> None:
    world, query = site.world, {"kind": "httproute", "name": "web", "namespace": "shop"}
    await world.client.patch(resources.NODES, site.n1.name, {"metadata": {"labels": {SERVING: "true"}}})
    await world.client.create(resources.CUSTOM_RESOURCE_DEFINITIONS, defined := definition(ROUTES))
    conditions = [{"type": name, "status": "True"} for name in ("NamesAccepted", "Established")]
    status = {"status": {"conditions": conditions, "acceptedNames": defined["spec"]["names"]}}
    await world.client.patch(resources.CUSTOM_RESOURCE_DEFINITIONS, ROUTES.qualified, status, subresource="status")
    document = {"metadata": {"name": "web"}, "spec": {}}
    route = await make(world, ROUTES, document, "shop")
    with pytest.raises(StatusError, match=r"annotate --overwrite httproute/web kybern\.io/access-log=true"):
        await site.logs(query)
    await world.client.patch(ROUTES, "web", {"metadata": {"annotations": {ACCESS_LOG: "true"}}}, "shop")
    site.n1.serve(route, 1, "GET /1 1")
    assert (await site.logs(query)).lines == [f"{site.n1.name}: GET /1 1ms"]
    with pytest.raises(StatusError, match="forbidden"):
        await site.logs(query, await token(world, "neighbour", "admin", "default"))
