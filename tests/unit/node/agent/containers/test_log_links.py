"""Containers' logs appear where log collectors look for them, and disappear with the containers."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from unittest import mock

import pytest

from kybern.clock import run_virtual
from node.agent.containers.log_links import INTERVAL, LogLinks, apply, links
from node.agent.pleg import RuntimePod
from node.runtime.interface import Container, ContainerState, PodIdentity
from node.volumes.interface import VolumeError, run_inline


@pytest.fixture
def pods(tmp_path):
    return tmp_path / "log/pods"


def logging_to(path, pod="web"):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text("a line\n")
    identity, created = PodIdentity("shop", pod, "uid"), datetime(2026, 1, 1, tzinfo=UTC)
    return Container("id", "sandbox", identity, "app", 2, ContainerState.RUNNING, "", "", created, log_path=path)


@pytest.mark.parametrize("log", ["docker/id-json.log", "log/pods/shop_web_uid/app/2.log"], ids=["docker", "cri"])
def test_a_log_is_readable_at_both_of_the_kubelet_s_paths(tmp_path, pods, log):
    apply(links([logging_to(tmp_path / log)], pods), pods)
    assert (pods / "shop_web_uid/app/2.log").read_text() == "a line\n"
    assert (tmp_path / "log/containers/web_shop_app-id.log").read_text() == "a line\n"


def test_links_and_their_folders_go_with_the_log_but_a_new_container_s_folder_stays(tmp_path, pods):
    apply(links([logging_to(tmp_path / "id-json.log")], pods), pods)
    (pods / "shop_next_uid/app").mkdir(parents=True)
    (tmp_path / "id-json.log").unlink()
    apply({}, pods)
    assert sorted(pods.rglob("*")) == [pods / "shop_next_uid", pods / "shop_next_uid/app"]
    assert list((tmp_path / "log/containers").iterdir()) == []


def test_a_pod_with_the_longest_name_has_links_and_does_not_cost_others_theirs(tmp_path, pods):
    containers = [logging_to(tmp_path / "long.log", "x" * 253), logging_to(tmp_path / "short.log")]
    apply(links(containers, pods), pods)
    assert {link.resolve().name for link in (tmp_path / "log/containers").iterdir()} == {"long.log", "short.log"}


def test_a_folder_that_leads_elsewhere_is_left_alone_and_costs_no_other_pod_its_links(tmp_path, pods):
    (tmp_path / "host/app").mkdir(parents=True)
    (tmp_path / "host/app/2.log").symlink_to("absent")
    pods.mkdir(parents=True)
    (pods / "shop_bad_uid").symlink_to(tmp_path / "host")
    with pytest.raises(VolumeError, match="leads out"):
        apply(links([logging_to(tmp_path / "bad.log", "bad"), logging_to(tmp_path / "web.log")], pods), pods)
    assert (tmp_path / "host/app/2.log").readlink().name == "absent"
    assert (pods / "shop_web_uid/app/2.log").exists()


def test_a_new_container_costs_no_pass_over_the_others_and_a_removed_one_loses_its_links(tmp_path, pods):
    first, second = (replace(logging_to(tmp_path / f"{name}.log", name), id=name) for name in ("a", "b"))
    running, handlers = dict[str, RuntimePod](), list[Callable[[str], None]]()

    async def linked(*containers, after):
        running["uid"] = RuntimePod(containers=containers)
        handlers[0]("uid")
        await asyncio.sleep(after)
        return sorted(link.name[0] for link in (tmp_path / "log/containers").iterdir())

    async def main():
        pleg = mock.Mock(pods=lambda: running, on_change=handlers.append)
        task = asyncio.create_task(LogLinks(pleg, pods, run_inline).run())
        assert await linked(first, after=2) == ["a"]
        (tmp_path / "log/containers/a_shop_app-a.log").unlink()
        assert await linked(first, second, after=2) == ["b"]
        assert await linked(first, second, after=INTERVAL) == ["a", "b"]
        (tmp_path / "a.log").unlink()
        assert await linked(second, after=6) == ["b"]
        task.cancel()
        await asyncio.wait({task})

    run_virtual(main())


def test_links_go_soon_when_a_full_pass_sees_the_container_gone_before_its_log(tmp_path, pods):
    running = {"uid": RuntimePod(containers=(logging_to(tmp_path / "a.log"),))}

    async def main():
        pleg = mock.Mock(pods=lambda: running, on_change=lambda _: None)
        task = asyncio.create_task(LogLinks(pleg, pods, run_inline).run())
        await asyncio.sleep(INTERVAL - 0.1)
        running.clear()
        await asyncio.sleep(0.2)
        (tmp_path / "a.log").unlink()
        await asyncio.sleep(6)
        task.cancel()
        await asyncio.wait({task})

    run_virtual(main())
    assert list((tmp_path / "log/containers").iterdir()) == []


def test_a_link_that_could_not_be_made_is_tried_again_at_the_next_change(tmp_path, pods):
    running, handlers = dict[str, RuntimePod](), list[Callable[[str], None]]()

    async def main():
        pleg = mock.Mock(pods=lambda: running, on_change=handlers.append)
        task = asyncio.create_task(LogLinks(pleg, pods, run_inline).run())
        await asyncio.sleep(1)
        (tmp_path / "log").write_text("in the way")
        running["uid"] = RuntimePod(containers=(logging_to(tmp_path / "a.log"),))
        handlers[0]("uid")
        await asyncio.sleep(1)
        (tmp_path / "log").unlink()
        handlers[0]("other")
        await asyncio.sleep(1)
        task.cancel()
        await asyncio.wait({task})

    run_virtual(main())
    assert (pods / "shop_web_uid/app/2.log").exists()
