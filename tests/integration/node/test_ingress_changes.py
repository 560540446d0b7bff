"""Changes that a running HAProxy takes without a reload, and the memory of the workers that reloads leave behind."""

from __future__ import annotations

import asyncio
import os
import random
import signal
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kybern.api import errors, resources
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.api.types.ingresses import RESERVED_HOSTS
from kybern.config.models import Cluster
from node.network.linux.commands import RoutingError
from node.proxy.ingress.haproxy import process
from node.proxy.ingress.server import IngressServer
from tests.integration.node.ingress_proxy import Proxy, until
from tests.integration.node.ingress_scene import Scene, scene_in
from tests.unit.node.proxy.objects import endpoint, service_document, slice_document
from tests.waiting import eventually_async

ALSO_PLAIN = {"ssl_redirect": "false"}


@pytest.fixture
async def scene(tmp_path: Path) -> AsyncIterator[Scene]:
    """It has enough sites for four spare backends."""
    async with scene_in(tmp_path) as result:
        result.proxy.certificate("a", "old", "old.test")
        for number in range(32):
            result.ingress(f"a/old{number}", f"old{number}.test/", "=old.test/exact", tls=tls("old"), **ALSO_PLAIN)
        yield result


def tls(secret: str, *hosts: str) -> list[dict[str, object]]:
    return [{"secretName": secret, "hosts": list(hosts)}]


async def answer(scene: Scene, url: str) -> str | int:
    reply = await scene.ask(url)
    return reply.seen.get("name", reply.status)


async def answered(scene: Scene, url: str, expected: str | int) -> None:
    async def holds() -> bool:
        return await answer(scene, url) == expected

    await until(holds)


async def shown(proxy: Proxy, host: str, name: str) -> None:
    async def holds() -> bool:
        return name in await proxy.shown(host)

    await until(holds)


async def only_worker(proxy: Proxy) -> list[str]:
    await proxy.settle(reload=False)
    await eventually_async(lambda: len(proxy.workers()) == 1, "the replaced workers have ended")
    return proxy.workers()


async def test_a_site_comes_changes_and_goes_without_a_reload(scene: Scene) -> None:
    proxy = scene.proxy
    async with proxy.agent() as server:
        worker = await only_worker(proxy)
        proxy.certificate("b", "new", "*.new.test")
        scene.ingress("b/new", "x.new.test/", tls=tls("new", "x.new.test"), **ALSO_PLAIN)
        await answered(scene, "x.new.test/", "b")
        assert await proxy.shown("x.new.test") == "b"
        await server.counters.refresh()
        assert [counts.requests for site, counts in server.counters.totals.items() if site.name == "new"] == [1]

        scene.endpoint("b/web", await scene.serve("second"))
        await answered(scene, "x.new.test/", "second")
        scene.ingress("b/new", "y.new.test/", tls=tls("new", "y.new.test"), **ALSO_PLAIN)
        await answered(scene, "x.new.test/", 404)
        await shown(proxy, "x.new.test", "no certificate")
        assert await proxy.shown("y.new.test") == "b"

        await proxy.client.delete(resources.INGRESSES, "new", "b")
        await answered(scene, "y.new.test/", 404)
        await shown(proxy, "y.new.test", "no certificate")
        await eventually_async(lambda: all(site.name != "new" for site in server.counters.totals), "it is forgotten")
        assert proxy.workers() == worker


async def test_a_site_in_a_spare_backend_is_served_after_a_crash_without_the_api(scene: Scene) -> None:
    proxy = scene.proxy
    async with proxy.agent():
        worker = await only_worker(proxy)
        proxy.certificate("b", "new", "new.test")
        scene.ingress("b/new", "new.test/", tls=tls("new"), **ALSO_PLAIN)
        await answered(scene, "new.test/", "b")
        await proxy.settle(reload=False)
        assert proxy.workers() == worker
    await process.Haproxy(proxy.folder).kill()
    async with proxy.agent(connected=False):
        await until(lambda: _listens(proxy))
        assert (await answer(scene, "new.test/"), await proxy.shown("new.test")) == ("b", "b")


async def _listens(proxy: Proxy) -> bool:
    return await proxy.get("nobody.test/") == "404"


async def test_a_rare_kind_of_site_needs_no_reload_either(scene: Scene) -> None:
    proxy = scene.proxy
    for name in ("first", "second"):
        scene.ingress(f"b/{name}", f"{name}.test/", proxy_read_timeout="90")
    async with proxy.agent():
        worker = await only_worker(proxy)
        scene.ingress("b/third", "third.test/", proxy_read_timeout="90")
        await answered(scene, "third.test/", "b")
        assert proxy.workers() == worker


@pytest.mark.parametrize("refuses", [False, True])
async def test_a_backend_that_is_used_again_keeps_to_network_policies(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, *, refuses: bool
) -> None:
    proxy, address, command, answers = scene.proxy, "127.1.0.5", process.Haproxy.command, []

    async def observed(haproxy: process.Haproxy, commands: list[str]) -> None:
        if refuses and any(line.endswith("state maint") for line in commands):
            raise RoutingError("the server stays")
        await command(haproxy, commands)
        answers.append(await answer(scene, "site.test/"))

    proxy.live.set(Cluster(pod_cidr="127.1.0.0/16"))
    proxy.client.put(resources.NETWORK_POLICIES, {"metadata": {"namespace": "vault", "name": "closed"}, "spec": {}})
    proxy.client.put(resources.PODS, {"metadata": {"namespace": "c", "name": "own"}, "status": {"podIP": address}})
    headless = service_document("web", "None", namespace="c", ports=[{"name": "http", "port": 80}])
    proxy.client.put(resources.SERVICES, headless)
    scene.endpoint("c/web", await scene.serve("pod", address=address), address=address)
    scene.ingress("c/site", "site.test/", **ALSO_PLAIN)
    async with proxy.agent():
        worker = await only_worker(proxy)
        await answered(scene, "site.test/", "pod")
        scene.ingress("c/site", **ALSO_PLAIN)
        await answered(scene, "site.test/", 404)
        await proxy.settle(reload=False)
        await proxy.client.delete(resources.PODS, "own", "c")
        heir = {"metadata": {"namespace": "vault", "name": "heir"}, "status": {"podIP": address}}
        proxy.client.put(resources.PODS, heir)
        await proxy.settle(reload=False)
        monkeypatch.setattr(process.Haproxy, "command", observed)
        scene.ingress("c/site", "site.test/", **ALSO_PLAIN)
        await proxy.settle(reload=False)
        assert (await answer(scene, "site.test/"), proxy.workers() != worker) == (503, refuses)
        assert "pod" not in answers


async def test_a_backend_that_is_used_no_more_does_not_keep_a_terminating_pod_waiting(scene: Scene) -> None:
    proxy, addresses = scene.proxy, {"old": "127.0.0.2", "new": "127.0.0.3"}
    ports = {name: await scene.serve(name, address=address) for name, address in addresses.items()}

    def deploy(port_name: str, pod: str, *terminating: str) -> None:
        service = service_document("web", "127.0.0.1", namespace="c", ports=[{"name": port_name, "port": 1}])
        pods = [endpoint(addresses[pod]), *(endpoint(addresses[n], ready=False, terminating=True) for n in terminating)]
        proxy.client.put(resources.SERVICES, service)
        listed = slice_document(pods, namespace="c", ports=[{"name": port_name, "port": ports[pod]}])
        proxy.client.put(resources.ENDPOINT_SLICES, listed)
        backend = {"service": {"name": "web", "port": {"number": 1}}}
        annotations = {f"{NGINX}ssl-redirect": "false"}
        proxy.ingress("c/site", "site.test/other", annotations=annotations, defaultBackend=backend)

    deploy("before", "old")
    async with proxy.agent() as server:
        worker = await only_worker(proxy)
        deploy("after", "new", "old")
        await proxy.settle(reload=False)
        assert (await answer(scene, "site.test/"), proxy.workers()) == ("new", worker)
        await eventually_async(lambda: server.has_stopped([addresses["old"]]), "the old pod may end")


async def test_a_request_that_has_chosen_a_backend_before_a_change_still_meets_the_guards(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    proxy, command = scene.proxy, process.Haproxy.command

    async def with_the_old_route(haproxy: process.Haproxy, commands: list[str]) -> None:
        # Another thread of HAProxy can carry out a whole change between two lookups of one request.
        await command(haproxy, [line for line in commands if "prefix.map shop.test/" not in line])

    scene.ingress("b/open", "shop.test/", **ALSO_PLAIN)
    scene.ingress("b/admin", "shop.test/admin", whitelist_source_range="192.0.2.0/24")
    async with proxy.agent():
        worker = await only_worker(proxy)
        monkeypatch.setattr(process.Haproxy, "command", with_the_old_route)
        await proxy.client.delete(resources.INGRESSES, "open", "b")
        await proxy.settle(reload=False)
        assert (await scene.uris("shop.test/x", "shop.test/%61dmin"), proxy.workers()) == (["/x", 400], worker)


async def test_the_first_of_two_certificates_for_a_host_is_shown_after_they_swap_places(scene: Scene) -> None:
    proxy = scene.proxy
    for name in ("first", "second"):
        proxy.certificate("b", name, "two.test", common_name=name)
    scene.ingress("b/two", "two.test/", tls=tls("first", "two.test"), **ALSO_PLAIN)
    async with proxy.agent():
        worker = await only_worker(proxy)
        scene.ingress("b/two", "two.test/", tls=tls("first", "two.test") + tls("second", "two.test"), **ALSO_PLAIN)
        assert (await only_worker(proxy), await proxy.shown("two.test")) == (worker, "first")
        scene.ingress("b/two", "two.test/", tls=tls("second", "two.test") + tls("first", "two.test"), **ALSO_PLAIN)
        await only_worker(proxy)
        assert await proxy.shown("two.test") == "second"


async def test_a_store_that_has_gone_back_may_use_a_revision_for_another_certificate(scene: Scene) -> None:
    proxy, before = scene.proxy, scene.proxy.client.revision
    proxy.certificate("a", "old", "old.test", common_name="lost")
    async with proxy.agent():
        await only_worker(proxy)
        assert await proxy.shown("old.test") == "lost"
        now, proxy.client.revision = proxy.client.revision, before
        proxy.client.break_watches(errors.expired("the store was restored"))
        proxy.certificate("a", "old", "old.test", common_name="restored")
        proxy.client.revision = now
        await shown(proxy, "old.test", "restored")


async def test_a_path_is_never_taken_for_a_command(scene: Scene) -> None:
    proxy = scene.proxy
    async with proxy.agent():
        worker = await only_worker(proxy)
        scene.ingress("b/odd", "^odd.test/a;b", **ALSO_PLAIN)
        await answered(scene, "odd.test/a;b", "b")
        assert (await answer(scene, "odd.test/a"), proxy.workers() != worker) == (404, True)


async def test_a_reload_by_somebody_else_costs_only_another_reload(scene: Scene) -> None:
    proxy = scene.proxy
    async with proxy.agent():
        await only_worker(proxy)
        scene.ingress("b/first", "first.test/", **ALSO_PLAIN)
        await answered(scene, "first.test/", "b")
        worker = await only_worker(proxy)
        os.kill(int((proxy.folder / "haproxy.pid").read_text()), signal.SIGUSR2)
        # The pid file is missing or empty for a moment of the reload.
        await eventually_async(
            lambda: set(proxy.workers()) - set(worker), "there is a new worker", retry_on=(OSError, ValueError)
        )
        scene.ingress("b/second", "second.test/", **ALSO_PLAIN)
        await answered(scene, "second.test/", "b")
        assert await answer(scene, "first.test/") == "b"


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 6))])
async def test_commands_lead_to_the_answers_that_a_reload_gives(scene: Scene, seed: int) -> None:
    proxy, rng = scene.proxy, random.Random(seed)
    hosts, paths = ["x.s.test", "y.s.test", "z.test", "*.s.test"], ["", "p", "p/q"]
    asked = [*hosts[:3], "w.s.test"]

    async def observed() -> list[object]:
        answers: list[object] = [await answer(scene, f"{host}/{path}") for host in asked for path in paths]
        return answers + [await proxy.shown(host) for host in asked]

    scene.ingress("a/wide", "*.wide.test/")
    for _ in range(3):
        async with proxy.agent():
            await proxy.settle(reload=False)
            for _ in range(6):
                namespace, name, host = rng.choice("ab"), f"i{rng.randrange(3)}", rng.choice(hosts)
                proxy.certificate(namespace, name, host)
                rule = f"{rng.choice('=^')}{host}/{rng.choice(paths)}"
                scene.ingress(f"{namespace}/{name}", rule, tls=rng.choice([[], tls(name, host)]), **ALSO_PLAIN)
                if rng.random() < 0.2:
                    await proxy.client.delete(resources.INGRESSES, name, namespace)
                await proxy.settle(reload=False)
            await only_worker(proxy)
            by_commands = await observed()
        await process.Haproxy(proxy.folder).kill()
        (proxy.folder / "haproxy.cfg").unlink()
        async with proxy.agent():
            await proxy.settle(reload=False)
            assert await observed() == by_commands


async def test_only_a_namespace_that_reserves_a_host_is_compiled_for(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    proxy, updates, update = scene.proxy, [], IngressServer._update

    async def counted(server, secrets):
        updates.append(server)
        await update(server, secrets)

    async with proxy.agent():
        await only_worker(proxy)
        await asyncio.sleep(1)
        monkeypatch.setattr(IngressServer, "_update", counted)
        proxy.client.put(resources.NAMESPACES, {"metadata": {"name": "c", "labels": {"team": "c"}}})
        await asyncio.sleep(1)
        assert not updates
        proxy.client.put(
            resources.NAMESPACES, {"metadata": {"name": "c", "annotations": {RESERVED_HOSTS: "old0.test"}}}
        )
        await answered(scene, "old0.test/", 404)


@pytest.mark.parametrize(("share", "kept"), [(0.0, [False, False, True]), (1.0, [True, True, True])])
async def test_the_oldest_replaced_workers_end_when_they_take_too_much_memory(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, share: float, kept: list[bool]
) -> None:
    monkeypatch.setattr(process, "_REPLACED_SHARE", share)
    proxy, workers, writers = scene.proxy, [], []
    async with proxy.agent():
        await only_worker(proxy)
        for number in range(3):
            workers.append(proxy.workers()[-1])
            # A request that has not ended keeps its worker.
            _, writer = await asyncio.open_connection("127.0.0.1", proxy.ports[0])
            writers.append(writer)
            writer.write(b"POST / HTTP/1.1\r\nHost: old0.test\r\nContent-Length: 9\r\n\r\n")
            scene.ingress(f"b/new{number}", f"new{number}.test/", proxy_read_timeout=f"7{number}")
            await answered(scene, f"new{number}.test/", "b")
            await proxy.settle(reload=False)
        await eventually_async(lambda: [worker in proxy.workers() for worker in workers] == kept, "only those stay")
        for writer in writers:
            writer.transport.abort()


async def test_a_certificate_for_another_name_does_not_hide_the_right_one(scene: Scene) -> None:
    proxy = scene.proxy
    proxy.certificate("a", "wrong", "other.test", common_name="wrong")
    scene.ingress("a/older", "both.test/old", tls=tls("wrong", "both.test"), **ALSO_PLAIN)
    async with proxy.agent():
        await only_worker(proxy)
        assert await proxy.shown("both.test") == "wrong"
        proxy.certificate("a", "right", "both.test", common_name="right")
        scene.ingress("a/younger", "both.test/", tls=tls("right", "both.test"), **ALSO_PLAIN)
        await shown(proxy, "both.test", "right")
