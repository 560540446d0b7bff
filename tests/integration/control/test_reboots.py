"""`kybern cluster reboot` and the time window, with the real API, scheduler and controllers."""

from __future__ import annotations

import asyncio
from datetime import timedelta
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.records.backups.volume_transfers import TRANSFER, Directory, Transfer
from kybern.api.records.nodes import reboots
from kybern.api.records.nodes.reboots import Phase
from kybern.api.records.record_json import encode
from kybern.errors import UserError
from tests.integration.control.evictions import BUDGETS
from tests.integration.control.rebooting import Site, site
from tests.unit.cli.cluster.fleet.volumes import VOLUMES, volume
from tests.unit.master.cluster import NAMESPACE, deployment
from tests.virtual_time import virtual


async def deploy(cluster: Site, replicas: int, name: str = "web", **pod_spec: Any) -> None:
    document = deployment(name, replicas)
    document["spec"]["template"]["spec"] |= pod_spec
    await cluster.world.client.create(resources.DEPLOYMENTS, document, NAMESPACE)
    await cluster.world.until(lambda: len(cluster.world.ready(app=name)) == replicas)


async def cordon(cluster: Site, *nodes: str, on: bool = True) -> None:
    for node in nodes:
        await cluster.world.client.patch(resources.NODES, node, {"spec": {"unschedulable": on}})


async def forbid_disruptions(cluster: Site) -> None:
    budget = {"maxUnavailable": 0, "selector": {"matchLabels": {"app": "web"}}}
    await cluster.world.client.create(BUDGETS, {"metadata": {"name": "web"}, "spec": budget}, NAMESPACE)


def hours_from_now(cluster: Site, start: int, end: int) -> str:
    now = cluster.world.clock.now()
    return "-".join(f"{now + timedelta(minutes=minutes):%H:%M}" for minutes in (start, end))


@virtual
async def test_all_reboot_in_turn_and_replicas_on_one_node_leave_one_by_one(capsys) -> None:
    async with site(3, ("n1", "n2", "m3")) as cluster, cluster.leading():
        await cordon(cluster, "n2", "n3")
        await deploy(cluster, 3)
        await cordon(cluster, "n2", on=False)
        command, fewest = asyncio.create_task(cluster.command("reboot")), 3
        while not command.done():
            serving = [pod for pod in cluster.world.ready(app="web") if pod["spec"]["nodeName"] not in cluster.down]
            fewest = min(fewest, len(serving))
            assert cluster.findings == {}
            await asyncio.sleep(0.2)
        await command
        assert (cluster.rebooted, fewest) == (["n3", "m3", "n2", "n1"], 2)
        # A user has cordoned it.
        assert cluster.marked == ["n3"]
    output = capsys.readouterr().out
    assert "outage" not in output
    assert output.endswith("n1: done\nRebooted 4 machines.\n")


@virtual
async def test_each_leader_goes_on_where_the_last_has_stopped() -> None:
    async with site() as cluster:
        await deploy(cluster, 2)
        async with cluster.leading():
            await cluster.begin()
        for reign in range(100):
            async with cluster.leading():
                await asyncio.sleep((0.01, 0.5, 3.5)[reign % 3])
            if cluster.state.under_way is None:
                break
        assert (cluster.rebooted, cluster.marked, cluster.state.under_way) == (["n2", "n3", "n1"], [], None)


@virtual
async def test_no_restored_record_reboots_a_machine_again() -> None:
    async with site(2, ("n1",)) as cluster:
        copies = []
        async with cluster.leading():
            command = asyncio.create_task(cluster.command("reboot", "n2"))
            while not command.done():
                copies += [cluster.data] if cluster.data and cluster.data not in copies else []
                await asyncio.sleep(0.1)
            await command
        assert len(copies) >= 3
        for copy in ({reboots.REQUEST: '{"id": "old", "action": "reboot"}', reboots.STATE: None}, *copies):
            await cluster.patch(resources.CONFIG_MAPS, reboots.NAME, {"data": copy}, reboots.NAMESPACE)
            async with cluster.leading():
                await asyncio.sleep(8)
            assert (cluster.rebooted, cluster.marked, cluster.state.under_way) == (["n2"], [], None)


@virtual
async def test_a_request_from_before_the_leader_is_made_again_by_its_command() -> None:
    async with site(1, ("m1",)) as cluster:
        command = asyncio.create_task(cluster.command("reboot", "n1"))
        await asyncio.sleep(3)
        async with cluster.leading():
            await command
        assert cluster.rebooted == ["n1"]


@virtual
async def test_reboots_stop_at_a_machine_that_does_not_come_back_until_a_user_continues() -> None:
    async with site() as cluster, cluster.leading():
        cluster.configure(timeout=40)
        cluster.broken.add("n2")
        with pytest.raises(UserError, match="n2 was not back after 40 s: it does not answer"):
            await cluster.command("reboot")
        assert (list(cluster.findings), cluster.marked) == (["RebootFailed"], ["n2"])
        with pytest.raises(UserError, match="reboots are under way"):
            await cluster.command("reboot", "n3")
        await cluster.switch_on("n2")
        await asyncio.sleep(60)
        assert (cluster.rebooted, cluster.marked) == (["n2"], [])
        assert "It has come back since" in cluster.findings["RebootFailed"]
        await cluster.command("continue")
        assert (cluster.rebooted, cluster.findings) == (["n2", "n3", "n1"], {})


@virtual
async def test_a_machine_whose_boot_id_stays_is_not_rebooted_without_end() -> None:
    async with site(1, ("m1",)) as cluster:
        cluster.boot_step = 0
        async with cluster.leading():
            await cluster.begin("m1")
            await asyncio.sleep(65)
        assert cluster.rebooted == ["m1"]
        for _ in range(4):
            async with cluster.leading():
                await asyncio.sleep(21)
        assert cluster.rebooted == ["m1"] * 3


@virtual
async def test_the_quorum_is_kept_even_with_force() -> None:
    async with site() as cluster, cluster.leading():
        cluster.configure(timeout=30)
        cluster.lagging.add("n3")
        command = asyncio.create_task(cluster.command("reboot", "n2", force=True))
        await cluster.world.until(lambda: bool(cluster.findings))
        assert "no quorum without n2: n3 must keep up first" in cluster.findings["RebootBlocked"]
        assert (cluster.rebooted, cluster.marked) == ([], [])
        cluster.lagging.clear()
        await command
        assert (cluster.rebooted, cluster.findings) == (["n2"], {})


@virtual
async def test_a_node_that_is_down_holds_the_others_up_until_it_is_cordoned() -> None:
    async with site(3, ("m1",)) as cluster, cluster.leading():
        cluster.broken.add("n3")
        cluster.switch_off("n3")
        await asyncio.sleep(20)
        with pytest.raises(UserError, match="nothing is rebooted, because n3 cannot be asked"):
            await cluster.command("reboot")
        await cluster.begin("n1")
        await asyncio.sleep(10)
        assert "not all other nodes are ready: n3" in cluster.data[reboots.STATE]
        await cordon(cluster, "n3")
        await cluster.command("")
        assert cluster.rebooted == ["n1"]


@pytest.mark.parametrize("nodes", [1, 2])
@virtual
async def test_a_budget_blocks_until_the_reboot_is_cancelled_or_forced(nodes: int) -> None:
    async with site(nodes, ("m1",)) as cluster, cluster.leading():
        await deploy(cluster, 2)
        await forbid_disruptions(cluster)
        pods = cluster.world.pods()
        await cluster.begin("n1")
        await cluster.world.until(lambda: bool(cluster.findings))
        assert "disruption budget web needs 2 healthy pods" in cluster.findings["RebootBlocked"]
        assert (cluster.marked, cluster.world.pods()) == (["n1"], pods)
        await cluster.command("cancel")
        assert (cluster.rebooted, cluster.marked, cluster.findings) == ([], [], {})
        await cluster.begin("n1")
        await cluster.command("continue", force=True)
        assert (cluster.rebooted, cluster.marked) == (["n1"], [])


@virtual
async def test_pods_that_cannot_move_are_announced_and_awaited_before_the_next_machine(capsys) -> None:
    async with site(2, ("m1",)) as cluster, cluster.leading():
        await deploy(cluster, 1, "db", nodeSelector={"kubernetes.io/hostname": "n1"})
        spec = {"nodeName": "n2", "containers": [{"name": "c", "image": "v1"}], "tolerations": [{"operator": "Exists"}]}
        await cluster.world.client.create(resources.PODS, {"metadata": {"name": "bare"}, "spec": spec}, NAMESPACE)
        await cluster.world.until(lambda: len(cluster.world.ready()) == 2)
        cluster.world.agents.start = 60
        await cluster.command("plan")
        assert cluster.state.run is None
        output = capsys.readouterr().out
        assert "is down while n1 reboots: no other ready node matches its node selector" in output
        assert "pod default/bare is down while n2 reboots: no controller would replace it" in output
        assert "the API is down while m1 reboots: it is the only master" in output
        await cluster.begin("n1", "n2")
        await cluster.world.until(lambda: "n2" in cluster.marked)
        assert len(cluster.world.ready(app="db")) == 1
        await cluster.command("")
        assert cluster.world.client.read(resources.PODS, "bare", NAMESPACE)


@virtual
async def test_a_cancel_sees_a_rebooting_machine_through_and_a_deleted_record_leaves_no_cordon() -> None:
    async with site() as cluster, cluster.leading():
        await cluster.begin()
        await cluster.world.until(lambda: bool(cluster.down))
        await cluster.command("cancel")
        assert cluster.marked == ["n2"]
        with pytest.raises(UserError, match="not rebooted: n3 and n1"):
            await cluster.command("")
        await cluster.begin("n3")
        await cluster.world.until(lambda: (run := cluster.state.run) is not None and run.turn.phase is Phase.LEAVING)
        await cluster.world.client.delete(resources.CONFIG_MAPS, reboots.NAME, reboots.NAMESPACE)
        await asyncio.sleep(10)
        assert (cluster.rebooted, cluster.marked) == (["n2"], [])


@virtual
async def test_requests_that_are_refused_change_nothing() -> None:
    async with site(2, ("n1", "n2")) as cluster, cluster.leading():
        for action, machines, message in (
            ("reboot", ("n1", "$(n9)"), r"the cluster has no machine '\$\(n9\)'"),
            ("reboot", (), "the store has two members"),
            ("cancel", (), "no reboots are under way"),
            ("continue", (), "no reboots are under way"),
        ):
            with pytest.raises(UserError, match=message):
                await cluster.command(action, *machines)
        assert (cluster.state.run, cluster.marked) == (None, [])
        await cluster.command("reboot", force=True)
        assert cluster.rebooted == ["n2", "n1"]


@virtual
async def test_machines_that_ask_reboot_once_in_the_window_and_are_overdue_after_it() -> None:
    async with site(1, ("m1",)) as cluster, cluster.leading():
        await asyncio.sleep(30)
        assert (cluster.calls, cluster.data) == (0, {})
        cluster.configure(hours="00:00-24:00", time_zone="Mars/Base")
        await cluster.world.until(lambda: "RebootWindowUnusable" in cluster.findings)
        # Its reboot does not help.
        cluster.required.add("n1")
        cluster.configure(hours=hours_from_now(cluster, 2, 7))
        await asyncio.sleep(55)
        assert cluster.rebooted == []
        await cluster.world.until(lambda: bool(cluster.findings), within=500)
        assert (cluster.rebooted, list(cluster.findings)) == (["n1"], ["RebootOverdue"])
        cluster.required.clear()
        await cluster.command("reboot", "n1")
        await cluster.world.until(lambda: not cluster.findings)


@virtual
async def test_a_drain_that_outlasts_the_window_is_given_up() -> None:
    async with site(2, ("m1",)) as cluster, cluster.leading():
        await deploy(cluster, 2)
        await forbid_disruptions(cluster)
        cluster.required.add("n1")
        cluster.configure(hours=hours_from_now(cluster, 0, 2))
        await cluster.world.until(lambda: cluster.marked == ["n1"])
        await cluster.world.until(lambda: "RebootOverdue" in cluster.findings, within=200)
        assert "disruption budget web" in cluster.findings["RebootOverdue"]
        await cluster.world.until(lambda: not cluster.marked)
        assert cluster.rebooted == []


@pytest.mark.parametrize(("machine", "waits"), [("n1", True), ("n2", True), ("m1", True), ("n3", False), ("m2", False)])
@virtual
async def test_a_transfer_holds_up_only_its_nodes_and_the_leader(machine: str, waits: bool) -> None:
    async with site(3, ("m1", "m2", "m3")) as cluster, cluster.leading():
        moved = volume("db", "n1")
        moved["metadata"]["annotations"][TRANSFER] = encode(Transfer("1", Directory("n2", "/v/new")))
        await cluster.world.client.create(VOLUMES, moved)
        await cluster.begin(machine)
        await asyncio.sleep(30)
        assert cluster.rebooted == ([] if waits else [machine])


@virtual
async def test_a_node_with_the_name_of_a_master_may_be_another_machine() -> None:
    async with site(2, ("n1",)) as cluster, cluster.leading():
        cluster.namesakes.add("n1")
        cluster.boots["node/n1"] = 0
        await cluster.command("reboot")
        await cluster.command("reboot", "node/n1")
        assert (cluster.rebooted, cluster.marked) == (["node/n1", "n2", "n1", "node/n1"], [])


@virtual
async def test_a_reboot_that_systemd_refuses_for_minutes_is_ordered_until_it_happens():
    async with site(2, ("n1",)) as cluster, cluster.leading():
        reboot, orders = cluster.reboot, []

        async def refusing(machine, boot_id):
            orders.append(machine)
            return (
                "Operation denied due to active block inhibitor" if len(orders) <= 5 else await reboot(machine, boot_id)
            )

        cluster.reboot = refusing  # type: ignore[method-assign]
        await cluster.begin("n2")
        await asyncio.sleep(900)
        assert (len(orders), len(cluster.rebooted), list(cluster.marked)) == (6, 1, [])
