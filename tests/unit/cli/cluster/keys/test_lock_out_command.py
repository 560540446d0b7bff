"""`kybern cluster lock-out` on folders. tests/lab/machines/test_lock_out.py runs it on hosts."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from cli.cluster.fleet import maintenance, up
from cli.cluster.fleet.access import credentials
from cli.cluster.fleet.connection import lock
from cli.cluster.fleet.connection.shell import HostError, Shell
from cli.cluster.fleet.planning.inventory import Inventory
from cli.cluster.fleet.planning.plan import Machine
from cli.cluster.keys import lock_out_command, lock_out_record, remote, replace_ca_command, ssh_keys
from cli.cluster.keys.held_backups import Held
from cli.cluster.keys.lock_out_command import Theft
from cli.cluster.keys.ssh_keys import Found, Key
from kybern.api.records.users.accounts import User
from kybern.errors import UserError
from tests.unit.cli.cluster.keys.site import ADDRESSES, KilledError, Site, until_done

THEFT = Theft(["ada"], ["ada@thinkpad"])
STOLEN, OWN = Key("SHA256:stolen", "ada@thinkpad", "root"), Key("SHA256:own", "bob@mac", "root")


class Robbed:
    """A site with SSH keys, users and backups, which notes each change."""

    def __init__(self, site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
        self.site, self.ca = site, site.file("m1", "ca.key")
        self.keys = {name: [STOLEN, OWN] for name in ADDRESSES}
        self.users = ["ada", "bob", "kubernetes-admin"]
        self.held: object = None
        # The CA's key at each change of the password.
        self.passwords: list[bytes] = []
        self._ask_site = remote.ask
        for owner, attribute, fake in (
            (ssh_keys, "listed", self._ssh_keys),
            (ssh_keys, "remove", self._ssh_keys),
            (lock_out_record, "write", self._write),
            (lock.Lock, "take", AsyncMock()),
            (credentials, "users", AsyncMock(side_effect=lambda *_: [User(name, [], "") for name in self.users])),
            (credentials, "remove_user", self._remove_user),
            (remote, "ask", self._ask),
            (Shell, "ask", self._change_password),
        ):
            monkeypatch.setattr(owner, attribute, fake)

    def lock_out(self, theft: Theft = THEFT) -> None:
        site = self.site
        request = up.Request(Inventory(), site.root, [site.root / "kubeconfig"])
        options = replace_ca_command.Options(site.said.extend, 0)
        until_done(lambda: lock_out_command.lock_out(theft, request, site.connections(), options, site.said.append))

    @property
    def has_new_ca(self) -> bool:
        return self.site.file("m1", "ca.key") != self.ca

    async def _ssh_keys(self, shell: Shell, fingerprints: Collection[str] = ()) -> Found:
        before = self.keys[shell.name]
        if fingerprints:
            self.keys[shell.name] = [key for key in before if key.fingerprint not in fingerprints]
            self.site.after_change(f"keys {shell.name}")
        return Found(before)

    async def _write(self, masters: list[Shell], record: lock_out_record.LockOut | None) -> None:
        for master in masters:
            self.site.lock_outs[master.name] = record
            if record is not None:
                self.site.after_change(f"record {record.stage.name} {master.name}")

    async def _remove_user(self, _master: Shell, _cluster: str, name: str, _report: object) -> None:
        if name != "kubernetes-admin":
            self.users.remove(name)
        self.site.after_change(f"remove {name}")

    async def _ask(self, master: Shell, step: Any, kind: Any, argument: object = None) -> Any:
        if step not in ("hold-backups", "narrow-hold"):
            return await self._ask_site(master, step, kind, argument)
        self.held = argument or "everywhere"
        self.site.after_change(step)
        return Held(frozenset({"/mnt/backup"}), has_password=True)

    async def _change_password(self, script: str) -> str:
        assert script.startswith("kybern backup password --change")
        self.passwords.append(self.site.file("m1", "ca.key"))
        self.site.after_change("password")
        return ""


@pytest.fixture
def robbed(site: Site, monkeypatch: pytest.MonkeyPatch) -> Robbed:
    return Robbed(site, monkeypatch)


@pytest.mark.slow
def test_no_new_secret_reaches_the_thief_through_a_kill_after_every_change(site: Site, robbed: Robbed) -> None:
    seen, cas = set[str](), set[bytes]()

    def kill_once(change: str) -> None:
        cas.add(site.file("m1", "ca.key"))
        if list(site.root.glob("*/pki/replacement.json")):
            assert all(keys == [OWN] for keys in robbed.keys.values())
        if change == "write n1" and not robbed.has_new_ca and "lifted" not in seen:
            seen.add("lifted")
            robbed.held = None
        assert robbed.held or not robbed.has_new_ca
        if change not in seen:
            seen.add(change)
            raise KilledError

    site.after_change = kill_once
    robbed.lock_out()
    assert len(cas) == 2
    assert set(robbed.passwords) == cas - {robbed.ca}
    assert robbed.users == ["bob", "kubernetes-admin"]
    assert robbed.held == {"/mnt/backup"}
    assert {"lifted", "remove kubernetes-admin", "record WAITING m1"} <= seen
    assert not any(site.lock_outs.values())
    assert "     kybern config set volume_backup.destination=NEW" in site.said


@pytest.mark.parametrize(
    ("theft", "login_keys", "problem"),
    [
        (Theft(["ada"], ["bob@mac"]), {OWN.fingerprint}, "you would be locked out"),
        (THEFT, None, "ssh does not say"),
        (Theft(["ada"]), set(), "name the stolen laptop's user and its SSH key"),
        (Theft(["adda"], no_ssh_key=True), set(), "there is no user adda"),
        (Theft(["ada"], ["ada"]), set(), "no machine that answers has that key"),
    ],
)
def test_a_mistake_changes_nothing(site: Site, robbed: Robbed, theft: Theft, login_keys: Any, problem: str) -> None:
    site.login_keys, site.after_change = None if login_keys is None else frozenset(login_keys), pytest.fail
    with pytest.raises(UserError, match=problem):
        robbed.lock_out(theft)


def test_the_key_goes_even_if_the_cluster_is_unfit_for_the_rest(site: Site, robbed: Robbed) -> None:
    site.unreachable = {"m2"}
    with pytest.raises(UserError, match="not complete: every master must take part"):
        robbed.lock_out()
    assert robbed.keys["m1"] == [OWN]
    assert robbed.keys["n1"] == [OWN]
    assert "ada" not in robbed.users


@pytest.mark.parametrize(
    ("membership", "keys"),
    [({"name": "other-name"}, [OWN]), ({"cas": frozenset({"other"}), "ca_id": "other"}, [STOLEN, OWN])],
    ids=["misnamed", "other-cluster"],
)
def test_the_key_is_removed_from_exactly_the_machines_of_this_cluster(
    site: Site, robbed: Robbed, monkeypatch: pytest.MonkeyPatch, membership: dict[str, Any], keys: list[Key]
) -> None:
    gather = maintenance.gather_fleet

    async def with_changed_node(*arguments: Any) -> maintenance.Fleet:
        fleet = await gather(*arguments)
        *masters, node = fleet.machines
        assert node.member is not None
        facts = replace(node.facts, membership=replace(node.member, **membership))
        return maintenance.Fleet([*masters, Machine(node.name, node.host, facts)], fleet.cluster)

    monkeypatch.setattr(maintenance, "gather_fleet", with_changed_node)
    # Without this master, the command ends after it has removed the keys.
    site.unreachable = {"m2"}
    with pytest.raises(UserError, match="not complete"):
        robbed.lock_out()
    assert robbed.keys["n1"] == keys


def test_no_keys_are_made_while_a_machine_that_answers_keeps_the_key(
    site: Site, robbed: Robbed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ssh_keys, "remove", AsyncMock(return_value=Found([STOLEN], errors=["Read-only file system"])))
    with pytest.raises(UserError, match="may still open m1"):
        robbed.lock_out()
    assert not list(site.root.glob("*/pki/replacement.json"))


def test_a_node_that_was_off_loses_the_key_before_it_gets_its_certificate(site: Site, robbed: Robbed) -> None:
    site.unreachable, site.ready = {"n1"}, {"n1": False}
    with pytest.raises(UserError, match="may still get into n1"):
        robbed.lock_out()
    ca, site.unreachable = site.file("m1", "ca.crt"), set()
    with pytest.raises(UserError, match="a lock-out is under way"):
        site.replace_cas()
    changes = list[str]()
    site.after_change = changes.append
    robbed.lock_out(Theft())
    assert changes.index("keys n1") < changes.index("write n1")
    assert site.file("n1", "ca.crt") == ca
    assert len(robbed.passwords) == 1


@pytest.mark.slow
def test_a_replacement_from_before_the_theft_does_not_count(site: Site, robbed: Robbed) -> None:
    def fail(_: str) -> None:
        raise HostError("the connection broke")

    site.after_change = fail
    with pytest.raises(HostError):
        site.replace_cas()
    site.after_change = lambda _: None
    robbed.lock_out()
    assert sum(line.strip().startswith("Step 6 of 6") for line in site.said) == 2
