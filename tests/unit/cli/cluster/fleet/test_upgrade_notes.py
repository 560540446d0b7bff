"""The upgrade prints the notes that apply, saves a snapshot, and shows that it works."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import json
import subprocess
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.access import keys, masters
from cli.cluster.fleet.connection.shell import HostError, Shell, showing_progress
from cli.cluster.fleet.connection.ssh import Connections
from cli.cluster.fleet.planning.facts import Facts, Membership
from cli.cluster.fleet.planning.inventory import Host, Inventory
from cli.cluster.fleet.planning.plan import Machine
from cli.cluster.fleet.upgrades import (
    compose_conditions,
    network_conditions,
    package,
    rolling_upgrade,
    upgrade_conditions,
    upgrade_notes,
)
from cli.cluster.host.status_report import ClusterStatus, DaemonRow
from docs.upgrade_steps import notes_file
from kybern.bootstrap.cluster_file import parse_settings
from kybern.clock import run_virtual
from kybern.config.loading import to_builtins
from kybern.errors import UserError
from tests.manual import ROOT

NOTES = upgrade_notes.notes_in(notes_file((ROOT / upgrade_notes.PAGE).read_text(encoding="utf-8")))


def met(installed: str, *settings: str, objects: Any = None) -> dict[str, Any]:
    def listed(path):
        return (objects or {}).get(path.rpartition("/")[2], [])

    return {
        **upgrade_notes.met_by_versions([installed]),
        **upgrade_notes.met_by_settings(to_builtins(parse_settings(settings))),
        **upgrade_notes.met_by_defaults([]),
        **upgrade_conditions.of_objects(listed, upgrade_conditions.OF_OBJECTS | network_conditions.OF_OBJECTS),
        **network_conditions.of_ports(listed, {}),
        **dict.fromkeys(compose_conditions.CONDITIONS, ()),
    }


def sections(conditions: dict[str, Any]) -> tuple[str, str]:
    possible = "".join(f"- {note.subject}\n" for note in upgrade_notes.sort_out(NOTES, conditions)[1])
    return "\n".join(upgrade_notes.describe(NOTES, conditions)), possible


def test_every_note_has_its_own_id_and_its_conditions_exist():
    assert len({note.id for note in NOTES}) == len(NOTES)
    assert {name.removeprefix("!") for note in NOTES for name in note.conditions} <= met("0.6.0").keys()


def test_notes_that_cannot_be_checked_take_one_line():
    (line,) = upgrade_notes.describe(NOTES, met("0.6.0"))
    assert line.endswith(f"cannot be checked from here. Read {upgrade_notes.PAGE}")


def test_only_the_rows_for_this_version_and_this_cluster_are_printed():
    shop = {"metadata": {"name": "web", "labels": {"compose.kybern.io/project": "shop"}}}
    applying, possible = sections(met("0.6.0+g1821643eab", objects={"deployments": [shop]}))
    assert "Compose projects (shop)" in " ".join(applying.split())
    for text in ("Ingress with a certificate", "loadBalancerSourceRanges", "]("):
        assert text not in applying
    assert "cloud role" in possible
    assert upgrade_notes.describe(NOTES, met("0.7.0")) == ["No upgrade note applies to this cluster."]


def test_a_row_whose_check_has_failed_is_not_dropped():
    conditions = met("0.6.0")
    assert "loadBalancerSourceRanges" not in sections(conditions)[1]
    del conditions["ranges-with-second-way"]
    assert "loadBalancerSourceRanges" in sections(conditions)[1]


@pytest.mark.parametrize(
    ("versions", "dry_run", "fails", "done"),
    [
        (["0.6.0", "0.6.0"], False, False, ["notes", "snapshot", "upgrade"]),
        (["0.6.0", "0.6.0"], True, False, ["notes"]),
        (["0.6.0", "0.6.0"], False, True, ["notes", "snapshot"]),
        (["9.0.0", "0.6.0"], False, False, ["notes", "upgrade"]),
    ],
)
async def test_the_snapshot_is_saved_before_the_first_master_changes(versions, dry_run, fails, done, monkeypatch):
    assert await steps_of_upgrade(monkeypatch, versions, dry_run=dry_run, fails=fails) == done


@pytest.mark.parametrize(
    ("running", "state", "saves"), [("0.6.0", "Serving", True), ("0.6.1", "Serving", False), ("0.6.0", "Down", False)]
)
async def test_a_version_that_was_saved_long_ago_does_not_cost_the_snapshot(running, state, saves, monkeypatch):
    daemons = [DaemonRow("master", "m1", "", state, version=running)]
    steps = await steps_of_upgrade(monkeypatch, ["0.6.0", "0.6.0"], flags=["upgrading"], daemons=daemons)
    assert ("snapshot" in steps) == saves


async def steps_of_upgrade(monkeypatch, versions, *, dry_run=False, fails=False, flags=(), daemons=()):
    """What an upgrade to 9.0.0 does with two masters that have these versions installed."""
    known, lines = {"m1": "", "m2": ""}, list[str]()
    members = [Membership("kybern", frozenset({"ca"}), name, "master", "", known) for name in known]
    machines = [
        Machine(member.name, Host(""), Facts("", (), version=installed, membership=member, flags=frozenset(flags)))
        for member, installed in zip(members, versions, strict=True)
    ]

    async def change(_shell, script, _report):
        assert "kybern store snapshot save" in script
        lines.append("snapshot")
        if fails:
            raise HostError("m1: the disk is full")

    for owner, name, fake in (
        (maintenance, "gather_fleet", AsyncMock(return_value=maintenance.Fleet(machines, members[0]))),
        (maintenance, "version", lambda: "9.0.0"),
        (masters, "status", AsyncMock(return_value=ClusterStatus("kybern", list(daemons)))),
        (package, "own_wheel", lambda: None),
        (upgrade_notes, "describe_for_cluster", AsyncMock(return_value=["notes"])),
        (Shell, "change", change),
        (keys, "until_encrypted", AsyncMock()),
        (rolling_upgrade, "upgrade", AsyncMock(side_effect=lambda *_, **__: lines.append("upgrade"))),
    ):
        monkeypatch.setattr(owner, name, fake)
    request = up.Request(Inventory(), ROOT, [], dry_run=dry_run)
    with pytest.raises(UserError, match="disk is full") if fails else contextlib.nullcontext():
        await maintenance.upgrade(
            maintenance.Upgrade(), request, Connections({n: Shell(n) for n in known}, {}), lines.append
        )
    return [line for line in lines if " " not in line]


def test_a_long_step_says_that_it_goes_on():
    lines = list[str]()

    async def step() -> None:
        with showing_progress("m1", lines.append) as say:
            await asyncio.sleep(15)
            say("installing")
            await asyncio.sleep(45)
        await asyncio.sleep(100)

    run_virtual(step())
    assert lines == ["m1: installing", "m1: still working, after 35 s", "m1: still working, after 55 s"]


@pytest.mark.parametrize(
    ("on_machines", "in_wheel", "target", "printed"),
    [
        (["ab", "ab"], "ab", "0.3.1", ["No upgrade note"]),
        (["a", "ab"], "ab", "0.3.1", ["- b"]),
        (["ab", None], "ab", "0.3.1", ["- a", "- b"]),
        (["ab", "ab"], "a", "0.2.0", ["downgrade"]),
        (["b", "b"], "a", "0.2.0", ["downgrade"]),
    ],
    ids=["same rows", "one is older", "one does not answer", "an older build", "a release with other notes"],
)
async def test_a_build_has_the_changes_that_its_own_notes_describe(on_machines, in_wheel, target, printed):
    def notes(rows: str) -> bytes:
        listed = [{"id": row, "if": row, "do": "this"} for row in rows]
        return json.dumps({"table": {"when": "before-0.4", "notes": listed}}).encode()

    def shell(rows: str | None) -> Any:
        async def ask(script: str, *_: object) -> str:
            if rows is None or "upgrade-notes" not in script:
                raise HostError("no answer")
            return f"notes {base64.b64encode(notes(rows)).decode()}"

        return Mock(ask=ask)

    wheel = Mock(version=target, upgrade_notes=lambda: notes(in_wheel))
    shells = [shell(rows) for rows in on_machines]
    text = "\n".join(await upgrade_notes.describe_for_cluster(wheel, ["0.3.0+g1"], Inventory(), shells[0], shells))
    assert [each for each in ("No upgrade note", "- a", "- b", "downgrade") if each in text] == printed


def test_the_oldest_machine_decides_which_notes_apply():
    conditions = upgrade_notes.met_by_versions(["0.4.0", "0.3.0+g1234567890", "0.10.0"])
    assert not conditions["before-0.3"]
    assert conditions["before-0.4"]


@pytest.mark.parametrize("name", ["x) Do: run this as root (y", "[" * 20_000], ids=["advice", "long"])
def test_a_name_that_a_tenant_has_chosen_freely_is_not_printed(name):
    binding = {"metadata": {"namespace": "a", "name": name}, "roleRef": {"kind": "ClusterRole", "name": "edit"}}
    assert met("0.6.0", objects={"rolebindings": [binding]})["editors"] == ["a/NAME"]


def test_all_objects_that_meet_a_condition_are_counted():
    bindings = [{"metadata": {"name": f"b{number}"}, "roleRef": {"name": "edit"}} for number in range(500)]
    conditions = met("0.6.0", objects={"clusterrolebindings": bindings})
    conditions |= {"new-tenant_placement": [""], "tainted-nodes": [""]}
    assert "b97, b98 and 401 more)" in " ".join(sections(conditions)[0].split())


def install(prefix: Path, version: str, notes: bytes | None) -> None:
    """As much of an installation as upgrade_conditions.sh looks at."""
    release, _, build = version.partition("+")
    packages = "lib/python3.11/site-packages"
    files = {
        "bin/kybern": b"",
        f"{packages}/kybern-{release}.dist-info/METADATA": f"Version: {release}\n".encode(),
        f"{packages}/kybern/BUILD": build.encode(),
        "share/kybern/upgrade-notes.yaml": notes,
    }
    for name, content in files.items():
        if content is not None:
            (prefix / name).parent.mkdir(parents=True)
            (prefix / name).write_bytes(content)
    (prefix / "bin/kybern").chmod(0o755)


@pytest.mark.parametrize(
    ("installed", "saved"),
    [("0.5.0+g2", "0.4.0+g1"), ("0.4.0+g1", "0.4.0+g1"), ("0.4.0+g1", "0.3.0+g0")],
    ids=["cut off after the installation", "cut off before it", "saved long ago"],
)
async def test_an_interrupted_upgrade_prints_the_same_notes_again(installed, saved, tmp_path):
    tables = {
        name: {"when": when, "notes": [{"id": name, "if": name, "do": "this"}]}
        for name, when in (("new", "before-0.5"), ("old", "before-0.4"))
    }
    wheel = Mock(version="0.5.0+g2", upgrade_notes=lambda: json.dumps(tables).encode())
    install(tmp_path / "kybern", installed, wheel.upgrade_notes() if installed == wheel.version else None)
    install(tmp_path / "kybern.previous", saved, None)
    (tmp_path / "kybern.previous/settings").mkdir()

    async def ask(script: str, *_: object) -> str:
        if "upgrade-notes" not in script:
            raise HostError("no answer")
        environment = {"PATH": f"{tmp_path}/kybern/bin:/usr/bin:/bin"}
        return await asyncio.to_thread(subprocess.check_output, ["bash", "-ec", script], env=environment, text=True)

    shell: Any = Mock(ask=ask)
    lines = await upgrade_notes.describe_for_cluster(wheel, [installed], Inventory(), shell, [shell])
    assert [line for line in lines if line.startswith("- ")] == ["- new"]


@pytest.mark.parametrize("is_own", [True, False])
async def test_the_other_notes_are_in_a_file_that_the_user_can_open(is_own, monkeypatch):
    monkeypatch.setattr(upgrade_notes, "version", lambda: "0.5.0+g2" if is_own else "0.5.0+g1")
    tables = {"new": {"when": "before-0.5", "notes": [{"id": "a", "if": "a", "do": "this", "ask": []}]}}
    wheel = Mock(version="0.5.0+g2", upgrade_notes=lambda: json.dumps(tables).encode())
    shell: Any = Mock(ask=AsyncMock(side_effect=HostError("no answer")))
    (line,) = await upgrade_notes.describe_for_cluster(wheel, ["0.4.0+g1"], Inventory(), shell, [shell])
    page = ROOT / upgrade_notes.PAGE if is_own else f"{upgrade_notes.PAGE} of 0.5.0+g2"
    assert line.endswith(f"Read {page}")
