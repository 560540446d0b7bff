"""The user's backup password, its Secret, and the derived passwords that nodes get for single repositories. Pure."""

from __future__ import annotations

import base64
import contextlib
import functools
import hashlib
import secrets
from collections.abc import Mapping

import msgspec

from kybern.api.records.backups.volume_backups import PASSWORD_SECRET
from kybern.api.types import Secret
from kybern.backups.errors import BackupError
from kybern.document import Document
from kybern.formats import utf8

SYSTEM = "kube-system"
# This annotation on the Secret says that no node has ever been given the password. Its value is the password's
# fingerprint, so editing the password invalidates the annotation.
PRIVATE = "backup.kybern.io/private"
# The length is limited because the password is passed to restic in an environment variable.
MAX_LENGTH = 1024


class Password(msgspec.Struct, frozen=True, omit_defaults=True):
    """The backup password, with the previous passwords, newest first.

    The previous passwords open the repositories that have no key for the current password yet.
    """

    text: str
    # Whether no node has seen the password. Only such a password may protect the backups of the cluster's state.
    private: bool = False
    previous: tuple[Password, ...] = ()

    def __repr__(self) -> str:
        return f"Password(private={self.private})"

    @property
    def all(self) -> tuple[Password, ...]:
        """The current password and the previous passwords, without duplicates."""
        distinct: dict[str, Password] = {}
        for one in (self, *self.previous):
            distinct.setdefault(one.text, Password(one.text, one.private))
        return tuple(distinct.values())

    @property
    def fingerprint(self) -> str:
        """A short hash that identifies the password without revealing it."""
        return derive(self.text, "/fingerprint")[:16]


def generate() -> str:
    """Return a new random password."""
    return secrets.token_urlsafe(32)


@functools.lru_cache(maxsize=4096)
def derive(password: str, repository: str) -> str:
    """Derive from the user's password the password that nodes get for one repository.

    The derivation takes about 50 ms. It must never change, because existing repositories depend on the result.
    """
    salt = f"kybern backup key {repository}".encode()
    return hashlib.scrypt(password.encode(), salt=salt, n=1 << 14, r=8, p=1, dklen=32).hex()


def decode_password_file(content: bytes, name: str) -> str:
    """The password in the file `name`. As for restic, a byte order mark and surrounding whitespace are no part of it.

    Raises:
        UserError: when the content is not UTF-8.
    """
    return utf8.decode(content, name).strip()


def data_of(secret: Secret) -> dict[str, bytes]:
    """Return a Secret's data with the values decoded from base64."""
    return {key: base64.b64decode(value) for key, value in secret.data.items()}


def text_of(data: Mapping[str, bytes], secret: str, key: str) -> str:
    """Return one value of a Secret as text, stripped of whitespace as restic strips a password file.

    Raises:
        BackupError: when the value is missing or is not text.
    """
    value = data.get(key, b"").strip()
    with contextlib.suppress(UnicodeDecodeError):
        if value and b"\0" not in value:
            # A byte order mark stays, because existing repositories have it in their password.
            return value.decode()
    raise BackupError(f"the Secret {SYSTEM}/{secret} must have the key {key}, with text")


def password_of(secret: Secret) -> Password:
    """Read the current and the previous backup passwords from their Secret.

    Raises:
        BackupError: when the Secret has no password, or the previous passwords cannot be decoded.
    """
    data = data_of(secret)
    text = text_of(data, PASSWORD_SECRET, "password")
    try:
        previous = msgspec.json.decode(data.get("previous") or b"[]", type=tuple[Password, ...])
    except msgspec.DecodeError as error:
        raise BackupError(f"the key previous of the Secret {SYSTEM}/{PASSWORD_SECRET} is damaged; remove it") from error
    return Password(text, secret.metadata.annotations.get(PRIVATE) == Password(text).fingerprint, previous)


def secret_of(password: Password) -> Document:
    """Build the document of the Secret that holds the backup password."""
    values = {"password": password.text.encode()}
    if previous := password.all[1:]:
        values["previous"] = msgspec.json.encode(previous)
    annotations = {PRIVATE: password.fingerprint} if password.private else {}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": PASSWORD_SECRET, "namespace": SYSTEM, "annotations": annotations},
        "type": "Opaque",
        "data": {key: base64.b64encode(value).decode() for key, value in values.items()},
    }
