"""Mistakes in a backup destination and its Secret are named before restic runs."""

import pytest
from cryptography.hazmat.primitives import serialization as keys
from cryptography.hazmat.primitives.asymmetric import ec

from kybern.backups.destination import access_to
from kybern.backups.errors import BackupError
from kybern.bootstrap.cluster_file import ClusterFile, check_new, parse_settings
from kybern.errors import UserError

KEY = ec.generate_private_key(ec.SECP256R1())
FORMATS = [keys.PrivateFormat.OpenSSH, keys.PrivateFormat.PKCS8, keys.PrivateFormat.TraditionalOpenSSL]
# The first lines of a key from `ssh-keygen -N PASSPHRASE`.
LOCKED = b"-----BEGIN OPENSSH PRIVATE KEY-----\nb3BlbnNzaC1rZXktdjEAAAAACmFlczI1Ni1jdHIAAAAGYmNyeXB0\n"


def sftp(key):
    return access_to("sftp:me@nas:/backup", {"ssh-privatekey": key, "known_hosts": b"nas ssh-ed25519 AAAA"})


@pytest.mark.parametrize("form", FORMATS)
def test_an_ssh_key_may_have_the_line_endings_of_windows(form):
    key = KEY.private_bytes(keys.Encoding.PEM, form, keys.NoEncryption())
    assert sftp(key.replace(b"\n", b"\r\n")).ssh_key == key.strip()


def test_an_ssh_key_with_a_passphrase_is_named():
    locked = [KEY.private_bytes(keys.Encoding.PEM, form, keys.BestAvailableEncryption(b"x")) for form in FORMATS[1:]]
    for key in (LOCKED, *locked):
        with pytest.raises(BackupError, match=r"ssh-privatekey of the Secret .* has a passphrase"):
            sftp(key)


@pytest.mark.parametrize("key", [b"ssh-ed25519 AAAA me@laptop", b"/home/me/.ssh/id_ed25519"])
def test_a_public_key_or_a_file_name_is_no_ssh_key(key):
    with pytest.raises(BackupError, match="is not a private key"):
        sftp(key)


def test_a_file_name_is_no_ca():
    secret = {"AWS_ACCESS_KEY_ID": b"id", "AWS_SECRET_ACCESS_KEY": b"key", "ca.crt": b"ca.crt"}
    with pytest.raises(BackupError, match=r"ca\.crt of the Secret .* is not a PEM certificate"):
        access_to("s3:https://s3.example/bucket", secret)


def test_a_pasted_space_is_named():
    settings = ["volume_backup.destination=s3:https://s3.example/bucket "]
    with pytest.raises(UserError, match="must not begin or end with a space"):
        check_new(ClusterFile("https://localhost", {}, parse_settings(settings)), ())
