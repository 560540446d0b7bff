"""Users' states, revoking with masters that are old or down, and a laptop's own credential."""

from __future__ import annotations

import os
from datetime import timedelta
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from cli.cluster.fleet.access import credentials
from cli.cluster.fleet.connection.shell import HostError
from cli.cluster.users import removal, restored, revocation_client, tokens
from cli.data.backups.restoring.cluster import add_later_revocations
from kybern.api import errors, resources
from kybern.api.records.backups.volume_backups import Backup
from kybern.api.records.users.accounts import EXPIRES, KEY_ID, rights_in, user_of
from kybern.api.records.users.credentials import REVOCATIONS, REVOCATIONS_PATH, USERS_NAMESPACE
from kybern.api.syntax import names
from kybern.api.types import Object
from kybern.api.types.rbac import RoleBinding
from kybern.backups.cluster_state import SavedState
from kybern.backups.errors import BackupError
from kybern.backups.restore.new_cluster import NewCluster
from kybern.client.encrypted import Keyring
from kybern.client.interface import ListResult
from kybern.clock import SystemClock, run_virtual
from kybern.errors import UserError
from kybern.pki import utc_now
from master.auth.service_account_tokens import BoundObject, TokenSigner, TokenSubject

TIME = "2020-01-01T00:00:00Z"
REVOKED = {"kubernetes-admin": TIME, "kybern.join-tokens": TIME}


def masters(**status: Any) -> Any:
    """The API of m1 and m2. Without a status, it is of a version that has none."""

    async def get(path, _query):
        if path != REVOCATIONS_PATH:
            return {"gitVersion": "new"}
        if not status:
            raise errors.no_such_path()
        usual = {"members": ["m1", "m2"], "knowMakers": ["m1", "m2"], "enforced": {}, "silent": [], "outdated": []}
        return {"now": TIME, **usual, **status}

    async def listed(resource, *_, **__):
        old_node = b'{"metadata": {"name": "n1"}, "status": {"nodeInfo": {"kubeletVersion": "old"}}}'
        return ListResult([old_node] if resource == resources.NODES else [], 1)

    return AsyncMock(
        read=AsyncMock(side_effect=errors.not_found("serviceaccounts", "", "dashboard-admin")),
        get=get,
        list=listed,
        server="https://m1",
    )


def test_a_master_that_does_not_confirm_is_an_error():
    api = masters(enforced={"m1": REVOKED, "m2": {}})
    with pytest.raises(UserError, match="not in force on m2"):
        run_virtual(revocation_client.revoke_shared_key(lambda: api))


def test_silent_masters_are_named():
    api = masters(enforced={"m1": REVOKED}, silent=["m2"])
    (master,) = run_virtual(revocation_client.revoke_shared_key(lambda: api))
    assert "m2 does not answer" in master


@pytest.mark.parametrize(
    ("expires", "key", "state"),
    [("2999", "a", "valid"), (TIME, "a", "expired"), ("2999", "old", "key replaced"), ("", "", "no kubeconfig")],
)
def test_the_state_of_a_user(expires, key, state):
    metadata = {"name": "ada", "annotations": {EXPIRES: expires, KEY_ID: key}}
    assert user_of(msgspec.convert({"metadata": metadata}, Object), [], ["a"], utc_now()).state == state


def saved_cluster() -> NewCluster:
    keys = {
        f"/registry/serviceaccounts/{where}/{name}".encode(): msgspec.json.encode(
            {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"namespace": where, "name": name, "uid": name}}
        )
        for where, name in ((USERS_NAMESPACE, "ada"), (USERS_NAMESPACE, "default"), ("shop", "web"))
    }
    return NewCluster(keys, Keyring(()), utc_now())


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_an_older_backup_gets_the_revocations_of_the_newest(is_damaged):
    older, newest = saved_cluster(), saved_cluster()
    older.put_system(resources.CONFIG_MAPS, REVOCATIONS, REVOKED)
    newest.put_system(resources.CONFIG_MAPS, REVOCATIONS, {"account.ada": TIME})
    states = [Backup(name, "", utc_now(), cluster=name[:4]) for name in ("else", "ours-2", "ours-1")]
    source, told = AsyncMock(states=AsyncMock(return_value=states)), list[str]()
    source.read.side_effect = [BackupError("damaged") if is_damaged else SavedState(keys=newest.keys)]
    await add_later_revocations(source, states[2], older, told.append)
    source.read.assert_called_once_with(states[1])
    assert older.system(resources.CONFIG_MAPS, REVOCATIONS)["data"].items() >= REVOKED.items()
    assert any(note.endswith("ada") for note in restored.notes_on_credentials(older)) == bool(told) == is_damaged


def test_a_removal_names_the_accounts_with_roles_whose_tokens_the_user_could_get_from_a_pod():
    def binding(where: str, role: str, account: str) -> RoleBinding:
        namespace, _, name = account.partition("/")
        subjects = [{"kind": "ServiceAccount", "namespace": namespace, "name": name}]
        role_ref = {"kind": "ClusterRole", "name": role}
        return msgspec.convert(
            {"metadata": {"namespace": where}, "roleRef": role_ref, "subjects": subjects}, RoleBinding
        )

    others = [
        binding("shop", "edit", "/deploy"),
        binding("", "view", "shop/monitor"),
        binding("blog", "edit", "blog/ci"),
    ]
    own = [binding("shop", "edit", f"{USERS_NAMESPACE}/ada"), binding("blog", "view", f"{USERS_NAMESPACE}/ada")]
    assert removal.within_reach(rights_in("ada", own), [*own, *others]) == ["shop/deploy", "shop/monitor"]


def test_a_restore_names_the_credentials_that_it_brings_back():
    cluster = saved_cluster()
    users, shared_key, _ = restored.notes_on_credentials(cluster)
    assert users.endswith(": ada")
    assert shared_key.startswith("all copies")
    cluster.put_system(resources.CONFIG_MAPS, REVOCATIONS, REVOKED)
    assert TIME in restored.notes_on_credentials(cluster)[1]


@pytest.mark.parametrize(
    ("days", "stored", "command"),
    [
        (300, {}, "user list"),
        (30, {}, "user renew ada"),
        (300, {"state": "key replaced"}, "user renew ada"),
        (300, {"key_id": "newer"}, "user renew ada"),
        (300, {"uid": "of another ada"}, "user add"),
    ],
)
async def test_a_laptop_keeps_renews_or_gets_its_token(days, stored, command):
    signer = TokenSigner(ec.generate_private_key(ec.SECP256R1()), "issuer", SystemClock())
    subject = TokenSubject(USERS_NAMESPACE, BoundObject("ada", "1"))
    present = signer.sign(subject, (), int(timedelta(days=days).total_seconds()))
    claims = tokens.claims_of(present)
    assert claims is not None
    user = {"name": "ada", "rights": [], "state": "valid", "uid": "1", "key_id": claims.key_id, **stored}
    down, master = AsyncMock(ask=AsyncMock(side_effect=HostError("down"))), AsyncMock()
    master.ask.side_effect = [msgspec.json.encode([user]).decode(), "users: [{user: {token: new}}]"]
    assert await credentials.laptop_token([down, master], "shop", present, print) == (
        present if command == "user list" else "new"
    )
    assert command in master.ask.call_args.args[0]


async def test_a_cluster_that_refuses_a_new_user_still_lets_its_administrator_in():
    master, lines = AsyncMock(), list[str]()
    master.ask.side_effect = ["[]", HostError("m1: failed calling webhook")]
    assert await credentials.laptop_token([master], "shop", "", lines.append) == ""
    assert "failed calling webhook" in lines[0]
    assert "gets the shared key" in lines[1]


async def test_a_removal_says_when_the_certificates_still_work():
    master, lines = AsyncMock(), list[str]()
    master.ask.side_effect = HostError("m1: nothing was revoked")
    await credentials.revoke_machine(master, "shop", "n1", lines.append)
    assert lines[-1].endswith("kybern user remove --machine n1 --gone")


@pytest.mark.parametrize(("login", "host"), [("Ada L.", "Ada's_Mac.local"), ("", "李"), ("a" * 99, "b")])
def test_any_computer_gets_a_valid_name(login, host):
    assert not names.label(credentials.new_name(login, host))


@pytest.mark.parametrize(
    ("variable", "terminal", "file", "gets_user"),
    [
        ("OTHER", True, "new", True),
        ("OTHER", False, ".kube/config", True),
        ("OTHER", False, "new", False),
        ("CI", True, ".kube/config", False),
    ],
)
async def test_a_job_leaves_no_administrator_behind(variable, terminal, file, gets_user, tmp_path, monkeypatch):
    monkeypatch.setattr(os, "environ", {"HOME": str(tmp_path), variable: "true"})
    monkeypatch.setattr(os, "isatty", lambda _: terminal)
    master = AsyncMock()
    master.ask.side_effect = ["[]", "users: [{user: {token: new}}]"]
    token = await credentials.laptop_token([master], "shop", "", print, job=credentials.is_job(tmp_path / file))
    assert token == ("new" if gets_user else "")
    assert ("user add" in master.ask.call_args.args[0]) == gets_user
