"""What `kybern cluster up` does with the machines that it finds, and which it refuses."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.planning import plan
from cli.cluster.fleet.planning.facts import Facts
from cli.cluster.fleet.planning.inventory import Host, Inventory
from cli.cluster.fleet.planning.plan import Action, RefusedError
from cli.cluster.fleet.upgrades import rolling_upgrade
from cli.cluster.host.calls import Invitation
from cli.cluster.host.status_report import ClusterStatus, DaemonRow
from kybern.errors import UserError
from kybern.findings import Finding, Next, Ref
from kybern.reasons import FindingReason
from tests.unit.cli.cluster.fleet.machines import MASTERS, VERSION, bare, member, planned, refusals


def steps(result: plan.Plan) -> str:
    return ", ".join(f"{step.action.name} {step.machine.name}" for step in result.steps)


def test_three_bare_machines_become_masters_on_their_private_network() -> None:
    result = planned(bare(1), bare(2), bare(3))
    assert steps(result) == "INSTALL m1, INSTALL m2, INSTALL m3, INIT m1, JOIN_MASTER m2, JOIN_MASTER m3"
    assert result.addresses == MASTERS
    assert result.settings == {}
    assert [step.api_address for step in result.steps[3:]] == ["203.0.113.1", "203.0.113.2", "203.0.113.3"]


_CONFINED = {"pod_confinement": "docker"}
_WITH_DOCKER = frozenset({"systemd", "apt", "dockerd"})


def _first(runtime: str, settings: dict[str, str]) -> Facts:
    node_yaml = "runtime:\n  kind: cri\n  endpoint: unix:///run/containerd/containerd.sock" if runtime == "cri" else ""
    return replace(member(1, masters={"m1": "10.0.0.1"}, settings=settings), files={"node.yaml": node_yaml.encode()})


@pytest.mark.parametrize(
    ("machines", "wanted", "option"),
    [
        ([bare(1)], Inventory(), ["--runtime=containerd"]),
        ([bare(1, flags=_WITH_DOCKER)], Inventory(), []),
        ([bare(1, flags=frozenset({"systemd", "apt", "restricted"}))], Inventory(), []),
        ([bare(1)], Inventory(runtime="docker"), ["--runtime=docker"]),
        ([bare(1)], Inventory(settings={"pod_confinement": "runtime"}), []),
        ([_first("cri", _CONFINED), bare(2)], Inventory(), ["--runtime=containerd"]),
        ([_first("docker", _CONFINED), bare(2)], Inventory(), []),
        ([_first("cri", {"pod_confinement": "runtime"}), bare(2)], Inventory(), []),
    ],
)
def test_a_machine_without_docker_gets_containerd_unless_the_cluster_relies_on_docker(
    machines: list[Facts], wanted: Inventory, option: list[str]
) -> None:
    install = planned(*machines, wanted=wanted).steps[0]
    assert install.action is Action.INSTALL
    assert [word for word in up.script(install, wanted, "k.whl").split() if word.startswith("--runtime")] == option


@pytest.mark.parametrize(("runtime", "is_noted"), [("containerd", True), ("cri", True), ("docker", False), ("", False)])
def test_a_machine_whose_docker_overrules_the_named_runtime_is_pointed_out(runtime: str, is_noted: bool) -> None:
    notes = planned(bare(1), bare(2, flags=_WITH_DOCKER), wanted=Inventory(runtime=runtime)).notes
    expected = [f"m2 has Docker, so its pods run there in spite of `runtime: {runtime}`."] * is_noted
    assert [note for note in notes if "Docker" in note] == expected


@pytest.mark.parametrize(("count", "masters"), [(1, 1), (2, 1), (3, 3), (4, 3), (6, 3)])
def test_the_number_of_masters_is_odd(count: int, masters: int) -> None:
    actions = [step.action for step in planned(*map(bare, range(1, count + 1))).steps]
    assert actions.count(Action.JOIN_MASTER) + 1 == masters
    assert actions.count(Action.JOIN_NODE) == count - masters


def test_an_even_number_of_masters_must_be_asked_for_and_gets_a_note() -> None:
    assert "use an odd number" in planned(bare(1), bare(2), masters=2).notes[-1]
    with pytest.raises(UserError, match="--masters 3: there are only 2"):
        planned(bare(1), bare(2), masters=3)


def test_copies_of_one_disk_join_with_a_note() -> None:
    assert "m1, m3 have the same machine ID" in planned(bare(1), bare(2), bare(3, machine_id="id1")).notes[-1]


def test_a_private_prefix_that_leads_elsewhere_means_public_addresses_and_wireguard() -> None:
    result = planned(*map(bare, range(1, 5)), works=lambda dial: dial.address.startswith("203"))
    assert list(result.addresses.values()) == [f"203.0.113.{number}" for number in range(1, 5)]
    assert result.settings == {"pod_transport": "wireguard"}
    assert not any(step.api_address for step in result.steps)


def test_a_network_or_an_address_of_the_user_s_choice_wins() -> None:
    assert planned(bare(1), bare(2), wanted=Inventory(network="203.0.113.0/24")).addresses["m2"] == "203.0.113.2"
    wanted = Inventory(hosts={"m1": Host("h1", address="10.9.9.9")})
    assert refusals(bare(1), wanted=wanted) == [("h1", "it has no address 10.9.9.9")]


def test_a_single_machine_takes_the_address_at_which_ssh_arrives() -> None:
    assert planned(bare(1)).addresses == {"m1": "203.0.113.1"}


def test_the_chosen_network_binds_masters_but_not_a_node_behind_nat() -> None:
    home, public = bare(2, addresses=("192.168.1.10",)), Inventory(network="203.0.113.0/24")
    result = planned(bare(1), home, wanted=public)
    assert result.addresses == {"m1": "203.0.113.1", "m2": "192.168.1.10"}
    assert "m2 has no address in 203.0.113.0/24, and uses 192.168.1.10." in result.notes
    assert refusals(bare(1), home, wanted=public, masters=2) == [("root@h2", "it has no address in 203.0.113.0/24")]


def test_a_node_outside_a_cloud_s_network_joins_through_the_public_address_of_a_master() -> None:
    cloud = [bare(n, addresses=(f"10.0.0.{n}",), arrives_at=f"10.0.0.{n}") for n in (1, 2, 3)]
    home = bare(4, addresses=("192.168.1.4",))
    result = planned(*cloud, home, works=lambda dial: dial.caller != "m4" or dial.address == "203.0.113.1")
    init, *_, join = result.steps[4:]
    assert "--endpoint=https://203.0.113.1:6443" in up.script(init, Inventory())
    assert "--master=203.0.113.1 " in up.script(join, Inventory(), invitation=Invitation("10.0.0.1", "sha256:0", "t"))
    assert not any(step.endpoint for step in planned(*cloud).steps)


def test_closed_ports_are_named_with_both_machines() -> None:
    found = refusals(bare(1), bare(2), bare(3), works=lambda dial: dial.master != "m2" or dial.port > 6000)
    assert found == [("root@h2", "m1, m3 cannot connect to 10.0.0.2 on TCP ports 2379, 2380")]


def test_a_machine_with_a_firewall_gets_its_exact_rules() -> None:
    with pytest.raises(RefusedError) as refused:
        planned(bare(1), bare(2, flags=bare(2).flags | {"ufw"}), bare(3), works=lambda dial: dial.master != "m2")
    assert refused.value.refusals[0].remedy.endswith(": sudo ufw allow from 10.0.0.1 && sudo ufw allow from 10.0.0.3")
    note = planned(bare(1), bare(2, flags=bare(2).flags | {"firewalld"})).notes[-1]
    assert note.endswith("--permanent --zone=trusted --add-source=10.0.0.1 && sudo firewall-cmd --reload")


def test_a_cluster_that_matches_needs_no_step_and_no_probe() -> None:
    result = planned(*map(member, range(1, 5)), works=lambda dial: pytest.fail("dialed"))
    assert result.steps == []
    assert result.notes == []


FIRST_ALONE = {"m1": "10.0.0.1"}


@pytest.mark.parametrize(
    ("facts", "expected"),
    [
        ([member(1, complete=False, masters=FIRST_ALONE), bare(2)], "INSTALL m1, INSTALL m2, INIT m1, JOIN_NODE m2"),
        ([member(1), member(2, complete=False), member(3)], "INSTALL m2, JOIN_MASTER m2"),
        ([member(1, masters=FIRST_ALONE), bare(2), bare(3)], "INSTALL m2, INSTALL m3, JOIN_MASTER m2, JOIN_MASTER m3"),
        ([bare(1), member(2), member(3)], "INSTALL m1, JOIN_MASTER m1"),
        ([member(1), member(2, stopped=("kybern-node",)), member(3), bare(4)], "INSTALL m4, START m2, JOIN_NODE m4"),
    ],
    ids=["init was interrupted", "join was interrupted", "growing", "the first was reinstalled", "a daemon is stopped"],
)
def test_only_what_is_missing_is_done(facts: list[Facts], expected: str) -> None:
    assert steps(planned(*(f if f.is_member else replace(f, listening=frozenset()) for f in facts))) == expected


@pytest.mark.parametrize(
    ("third", "problem"),
    [
        (bare(3, hostname="M1"), "it has the same name as root@h1, m1"),
        (bare(3, hostname="my_box"), "'my_box' is not a name"),
        (bare(3, hostname="localhost.localdomain"), "its name is localhost"),
        (bare(1), "it is the same machine as root@h1"),
        (bare(3, release="11"), "it runs debian 11"),
        (bare(3, system="ubuntu", release="20.04"), "it runs ubuntu 20.04"),
        (bare(3, system="rocky", release="9.4", flags=frozenset({"systemd"})), "it runs rocky 9.4"),
        (bare(3, architecture="armhf"), "its system is for armhf"),
        (bare(3, flags=frozenset({"apt"})), "systemd does not run"),
        (bare(3, flags=frozenset({"apt", "systemd", "store_data"})), "remains of an earlier cluster"),
        (bare(3, flags=frozenset({"apt", "systemd", "docker_snap"})), "installed as a snap"),
        (bare(3, controllers=frozenset({"cpu", "pids"})), "no cgroups for memory"),
        (bare(3, free_disk=1 << 29), "only 512 MiB"),
        (bare(3, listening=frozenset({22, 6443, 10250})), "other programs listen on ports 6443, 10250"),
        (bare(3, clock_offset=-90.0), "its clock is 90 s behind the others"),
        (bare(3, rivals=("k3s-agent",)), "another Kubernetes starts at boot there: k3s-agent"),
        (bare(3, routes={"10.0.0.0/8": "eth1", "10.244.1.0/24": "flannel.1"}), "routes 10.244.1.0/24 to flannel.1"),
        (bare(3, addresses=()), "no IPv4 address"),
        (bare(3, addresses=("10.244.0.3",)), "lies in the range of the pods"),
        (member(3, masters={"m3": "10.0.0.3"}), "it is in another cluster, kybern, with the masters m3"),
        (member(3, role="node", masters={"prod": "10.1.1.1"}), "it is in another cluster"),
    ],
)
def test_an_unfit_machine_is_named_with_the_rule(third: Facts, problem: str) -> None:
    ((host, found),) = refusals(bare(1), bare(2), third)
    assert host == "root@h3"
    assert problem in found


def test_another_ca_is_another_cluster_whatever_its_name() -> None:
    assert refusals(member(1), member(2), member(3, cas=frozenset({"other"})))[0][0] == "root@h3"


def test_nothing_joins_a_cluster_whose_masters_are_not_all_listed() -> None:
    assert [host for host, _ in refusals(member(1), bare(4))] == ["m2", "m3"]


def test_a_member_keeps_its_name_and_its_role() -> None:
    wanted = Inventory(hosts={"m1": Host("h1"), "other": Host("h2"), "m3": Host("h3", "node")})
    assert refusals(member(1), member(2), member(3), wanted=wanted) == [
        ("h2", "it has joined as m2, not as other"),
        ("h3", "it is a master, and the cluster file makes it a node"),
    ]


def test_another_version_is_a_note_until_a_machine_is_to_join() -> None:
    old = [member(number, "0.2.0+gold") for number in (1, 2, 3)]
    assert "kybern cluster upgrade" in planned(*old).notes[0]
    assert "it runs Kybern 0.2.0+gold" in refusals(*old, bare(4))[0][1]


def test_no_certificate_is_renewed_while_a_clock_is_wrong(monkeypatch) -> None:
    members = member(1), replace(member(2), clock_offset=4e7), member(3)
    assert not planned(*members).steps
    monkeypatch.setattr(Facts, "has_invalid_certificate", property(lambda facts: facts.clock_offset > 0))
    assert refusals(*members) == [("root@h2", "its clock is 40000000 s ahead of the others")]


def test_this_computer_s_clock_counts_too() -> None:
    assert refusals(bare(1, clock_offset=600.0))[0][0] == "this computer"


def test_a_script_has_no_token_and_the_user_s_text_is_quoted() -> None:
    *_, init, join = planned(bare(1), bare(2)).steps
    assert "secret" not in up.script(join, Inventory(), invitation=Invitation("10.0.0.1", "sha256:0", "id.secret"))
    assert up.script(init, Inventory(settings={"acme.email": "a;$(b)"})).endswith(" '--set=acme.email=a;$(b)'")


def test_an_upgrade_takes_masters_first_and_goes_on_where_it_stopped() -> None:
    def order(*facts: Facts) -> list[str]:
        machines = [plan.Machine(f.hostname[:2], Host("h"), f) for f in facts]
        return [m.name for m in maintenance.upgrade_order(maintenance.Fleet(machines, member(1).membership), VERSION)]

    unfinished = replace(member(2), flags=frozenset({"upgrading"}))
    assert order(member(4, "0.2.0+g"), member(1), unfinished, member(3, "0.2.0+g")) == ["m2", "m3", "m4"]
    assert order(member(1, "0.2.0+g"), replace(unfinished, version="")) == ["m2", "m1"]
    with pytest.raises(RefusedError, match=r"m1: it runs 0\.10\.0"):
        order(member(1, "0.10.0+g"))


def stores(*down: str) -> ClusterStatus:
    rows = [
        DaemonRow("store", name, at, "Down" if name in down else "Serving", leader=name == "m1")
        for name, at in MASTERS.items()
    ]
    return ClusterStatus("kybern", rows)


def test_the_machine_whose_upgrade_was_cut_off_does_not_block_its_end() -> None:
    assert rolling_upgrade.obstacles(stores("m2"), ["m2"]) == []
    assert len(rolling_upgrade.obstacles(stores("m2", "m3"), ["m2"])) == 1


def test_a_replicated_volume_that_is_not_whole_stops_an_upgrade() -> None:
    claim = Ref("PersistentVolumeClaim", "data", "shop")
    found = [
        Finding(FindingReason(reason), f"{reason}.", Next(""), claim)
        for reason in ("VolumeDegraded", "VolumeStepFailed")
    ]
    assert rolling_upgrade.obstacles(ClusterStatus("c", [], findings=found)) == ["VolumeDegraded"]


def test_a_master_is_not_drained_if_the_store_cannot_spare_it() -> None:
    maintenance.require_majority_without("m3", stores("m3"))
    maintenance.require_majority_without("a-node", stores("m2", "m3"))
    with pytest.raises(UserError, match="m3 is down, so the store has no majority without m2"):
        maintenance.require_majority_without("m2", stores("m3"))


def test_two_homes_may_have_the_same_address_but_a_master_may_not() -> None:
    homes = [bare(number, addresses=("192.168.1.10",)) for number in (2, 3)]
    assert steps(planned(bare(1), *homes, masters=1)).endswith("JOIN_NODE m2, JOIN_NODE m3")
    assert "has its address too" in refusals(*homes)[0][1]


def test_a_master_that_was_removed_while_it_was_away_is_no_member() -> None:
    two = {"m1": "10.0.0.1", "m2": "10.0.0.2"}
    found = refusals(member(1, masters=two), member(2, masters=two), member(3))
    assert found == [("root@h3", "the other masters know no master m3")]


def test_a_master_s_lost_address_is_named() -> None:
    assert "none of its interfaces" in refusals(member(1), member(2), member(3, address_gone=True))[0][1]


def test_a_node_and_a_master_s_api_follow_a_new_address() -> None:
    node = member(4, address="10.0.0.99", address_gone=True, stopped=("kybern-node",))
    result = planned(member(1, lost_api_address="203.0.113.77"), member(2), member(3), node)
    assert steps(result) == "MOVE_API m1, JOIN_NODE m4"
    assert result.addresses["m4"] == "10.0.0.4"
    assert r"s/\b203\.0\.113\.77\b/203.0.113.1/" in up.script(result.steps[0], Inventory())


def test_the_port_of_the_user_s_vpn_matters_only_where_pods_need_wireguard() -> None:
    machines, public = (bare(1), bare(2, udp_ports=frozenset({51820}))), Inventory(network="203.0.113.0/24")
    assert planned(*machines).steps
    assert refusals(*machines, wanted=public) == [("root@h2", "another program has UDP port 51820")]
    other = Inventory(network=public.network, settings={"wireguard_port": "51821"})
    assert "UDP port 51821" in planned(*machines, wanted=other).notes[0]


def test_a_wireguard_port_that_was_set_later_counts_for_new_machines() -> None:
    members = [member(n, address=f"203.0.113.{n}") for n in (1, 2, 3)]
    machines = (*members, bare(4, udp_ports=frozenset({51820})))
    assert refusals(*machines) == [("root@h4", "another program has UDP port 51820")]
    assert "UDP port 51900" in planned(*machines, stored={"wireguard_port": 51900}).notes[0]


def test_a_member_is_said_to_stay_outside_a_network_that_was_chosen_later() -> None:
    notes = planned(member(1), wanted=Inventory(network="203.0.113.0/24")).notes
    assert notes == ["m1 keeps its address 10.0.0.1: the network 203.0.113.0/24 is for new machines."]


def test_a_new_machine_does_not_take_the_name_of_one_that_runs() -> None:
    new = [plan.Machine("m3", Host("h"), bare(4))]
    plan.check_against(stores("m3"), new)
    with pytest.raises(RefusedError, match="another machine runs as m3"):
        plan.check_against(stores(), new)


def test_a_node_becomes_a_master_also_after_an_interruption() -> None:
    wanted = Inventory(hosts={f"m{number}": Host(f"h{number}", "master") for number in (1, 2, 3)})
    for third, expected in (({"role": "node"}, "JOIN_MASTER m3"), ({"complete": False}, "INSTALL m3, JOIN_MASTER m3")):
        node = replace(member(3, **third), listening=frozenset({10250}))
        assert steps(planned(member(1), member(2), node, wanted=wanted)) == expected


def test_status_shows_a_removed_machine_that_has_come_back() -> None:
    state = ClusterStatus("kybern", [DaemonRow("node", name, "10.0.0.5", "Serving") for name in ("m1", "m5")])
    (line,) = up.unlisted(state, ["m1"], Path("file"))
    assert line.startswith("m5 is in the cluster, but not in file.")


def test_a_first_master_that_has_left_does_not_make_the_others_another_cluster() -> None:
    left = {"m2": "10.0.0.2", "m3": "10.0.0.3"}
    wanted = Inventory(hosts={name: Host(name, "master") for name in MASTERS})
    found = refusals(bare(1), member(2, masters=left), member(3, masters=left), wanted=wanted)
    assert found == [("m1", "it has left the cluster of m2, m3, or has never been in it")]


@pytest.mark.parametrize("machine", [bare(1), member(1, ca_id="other"), member(1, ca_id="abc", restore_id="drill")])
def test_the_file_of_a_lost_cluster_creates_no_empty_one_and_adopts_no_other(machine: Facts) -> None:
    with pytest.raises(RefusedError, match="kybern cluster restore"):
        planned(machine, wanted=Inventory(id="abc"))


def test_a_node_that_missed_the_new_cas_is_not_in_another_cluster() -> None:
    found = refusals(member(1, ca_id="abc", cas=frozenset({"new"})), member(4, ca_id="abc"))
    assert found == [("root@h2", "it was away while the cluster's CAs were replaced")]


def test_a_machine_that_was_taken_out_by_hand_does_not_come_back() -> None:
    state = ClusterStatus("kybern", [DaemonRow("node", "m4", "10.0.0.4", "Down")])
    plan.check_against(state, [plan.Machine("m4", Host("h"), bare(4))], ["m4"])
    with pytest.raises(RefusedError, match="m5: it has left the cluster"):
        plan.check_against(state, [plan.Machine("m5", Host("h"), bare(5))], ["m5"])


def test_an_older_client_neither_downgrades_unasked_nor_advises_it() -> None:
    later = member(1, "0.6.0+gdef.20260101000000")
    assert "cluster upgrade" not in planned(later).notes[0]
    fleet = maintenance.Fleet([plan.Machine("m1", Host("h"), later)], later.membership)
    with pytest.raises(RefusedError, match="--allow-downgrade"):
        maintenance.upgrade_order(fleet, VERSION)
    assert maintenance.upgrade_order(fleet, VERSION, allow_downgrade=True) == fleet.machines
