"""Finding and removing SSH keys in files, and choosing the sessions to end."""

from __future__ import annotations

import os
import pwd

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from cli.cluster.fleet.connection.ssh import login_keys
from cli.cluster.host.authorized_keys import Process, edit, entries, files_of, sessions_to_end
from cli.cluster.keys import ssh_keys
from cli.cluster.keys.ssh_keys import Key
from kybern.errors import UserError

STOLEN, OTHER = (
    Ed25519PrivateKey.generate().public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    for _ in range(2)
)
FINGERPRINT = next(entries(STOLEN.encode())).fingerprint


def test_every_line_of_a_key_goes_and_all_others_stay(tmp_path):
    kept = [
        f'command="echo \\"x\\" {STOLEN} y" {OTHER} bob',
        f"# {STOLEN}",
        f"cert-authority {STOLEN}",
        f"{OTHER} {STOLEN}",
    ]
    doomed = [STOLEN, f"  {STOLEN} ada on thinkpad\r", f'no-pty,from="a b" {STOLEN}']
    (file := tmp_path / "real").write_text("\n".join([*kept[:2], *doomed, *kept[2:]]))
    (link := tmp_path / "link").symlink_to(file)
    found = edit(link, [FINGERPRINT])
    assert [entry.comment for entry in found if entry.fingerprint == FINGERPRINT] == ["", "ada on thinkpad", ""]
    lines = file.read_text().split("\n")
    assert [line.rstrip() for line in lines] == [*kept[:2], *[f"# locked out: {FINGERPRINT}"] * 3, *kept[2:]]
    assert [entry.removed for entry in edit(link, [FINGERPRINT]) if entry.fingerprint == FINGERPRINT] == [True] * 3


def test_a_fifo_a_folder_and_a_missing_file_have_no_keys(tmp_path):
    os.mkfifo(tmp_path / "fifo")
    assert [edit(tmp_path / name, [FINGERPRINT]) for name in ("fifo", ".", "missing")] == [[], [], []]


def test_the_files_that_sshd_is_configured_with_count_too():
    ada = pwd.struct_passwd(("ada", "x", 7, 7, "", "/home/ada", ""))
    files = files_of([ada], "Match User ada\n  AuthorizedKeysFile /etc/keys/%u %h/k%U\n#AuthorizedKeysFile no")
    assert [str(path) for _, path in files][1:] == ["/home/ada/.ssh/authorized_keys2", "/etc/keys/ada", "/home/ada/k7"]


def test_only_sessions_that_may_be_the_thiefs_end():
    processes = {1: Process(0), 2: Process(1)}
    for first, account in ((10, "ada"), (20, "ada"), (30, "ada"), (40, "bob")):
        processes |= {first: Process(2, account), first + 1: Process(first, account), first + 2: Process(first + 1)}
    assert sessions_to_end(processes, 12, {"ada"}, lambda pid: pid == 20) == {30: {30, 31, 32}}


def test_a_key_is_named_by_its_file_but_not_by_a_comment_that_two_keys_have(tmp_path):
    keys = [Key(FINGERPRINT, "ada"), Key("SHA256:other", "ada"), Key(FINGERPRINT, "")]
    (file := tmp_path / "id.pub").write_text(STOLEN)
    assert ssh_keys.chosen(str(file), keys) == ssh_keys.chosen(FINGERPRINT, keys) == Key(FINGERPRINT, "ada")
    for selector, problem in (("ada", "names 2 keys"), ("", "no machine"), ("ad", "no machine")):
        with pytest.raises(UserError, match=problem):
            ssh_keys.chosen(selector, keys)


@pytest.mark.parametrize(
    ("log", "keys"),
    [
        (
            'debug1: Server accepts key: a b ED25519 SHA256:k agent\nAuthenticated to h () using "publickey".',
            {"SHA256:k"},
        ),
        ("debug1: Authentication succeeded (password).", set()),
        ("debug1: Server accepts key: pkalg ssh-rsa blen 279\ndebug1: Authentication succeeded (publickey).", None),
        ("", None),
    ],
)
def test_the_keys_of_a_login_are_known_or_unknown(log, keys):
    assert login_keys(log) == keys
