"""Encryption at rest: a store wrapper whose callers see plain text.

Each value is bound to its store key, so an attacker with store access cannot swap one object's secret for another's. A
value that cannot be decrypted is returned as an error marker, which `problem` detects.
"""

from __future__ import annotations

import os
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from pathlib import Path

from cryptography.exceptions import InvalidSignature, InvalidTag
from cryptography.hazmat.primitives import hashes, hmac, padding
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from typing_extensions import override

from kybern.api.resources import built_in
from kybern.client.store import (
    Change,
    Compare,
    KeyValue,
    Operation,
    Put,
    RangeResult,
    StoreClient,
    TxnResult,
    WatchBatch,
)
from kybern.config import encryption
from kybern.config.encryption import IDENTITY, Key, Rule
from kybern.daemon import StartupError

REGISTRY = b"/registry/"
_SECRETS = REGISTRY + b"secrets/"
_MARK = b"kybern:enc:"
_UNREADABLE = b"kybern:unreadable:"
_SALT = 16
_BLOCK = 16
_MAC = 32
# Each value has a key of its own, so one nonce will do.
_NONCE = bytes(12)


def problem(value: bytes) -> str:
    """The reason a value could not be decrypted; empty if it is not an error marker."""
    if value.startswith(_UNREADABLE):
        return value.removeprefix(_UNREADABLE).decode(errors="replace")
    if value.startswith(_MARK):
        return "it is encrypted, and this server has no encryption configuration"
    return ""


def sealed_with(value: bytes) -> str:
    """`ALGORITHM/NAME` of the key of a stored value, or `identity` for plain text."""
    if not value.startswith(_MARK):
        return IDENTITY
    algorithm, name, _ = value.removeprefix(_MARK).split(b":", 2)
    return f"{algorithm.decode()}/{name.decode(errors='replace')}"


def seal(key: Key, where: bytes, value: bytes) -> bytes:
    """Encrypt a value, bound to its store key."""
    head, salt = _MARK + f"{key.algorithm}:{key.name}:".encode(), os.urandom(_SALT)
    derived = _derive_key(key, where, salt)
    if key.algorithm != "aescbc":
        return head + salt + _aead(key, derived).encrypt(_NONCE, value, head + where)
    padder = padding.PKCS7(_BLOCK * 8).padder()
    encryptor = Cipher(algorithms.AES(derived[:32]), modes.CBC(derived[32:48])).encryptor()
    body = encryptor.update(padder.update(value) + padder.finalize()) + encryptor.finalize()
    return head + salt + body + _mac(derived, head + where + body).finalize()


def unseal(keys: Iterable[Key], where: bytes, value: bytes) -> bytes:
    """Decrypt a stored value, or return an error marker (see `problem`)."""
    if not value.startswith(_MARK):
        return value
    algorithm, name, rest = value.removeprefix(_MARK).split(b":", 2)
    head, salt, body = value[: len(value) - len(rest)], rest[:_SALT], rest[_SALT:]
    matching = [k for k in keys if (k.algorithm.encode(), k.name.encode()) == (algorithm, name)]
    for key in matching:
        try:
            return _decrypt(key, _derive_key(key, where, salt), head + where, body)
        except (InvalidTag, InvalidSignature, ValueError):
            continue
    description = f'the key "{name.decode(errors="replace")}" ({algorithm.decode(errors="replace")})'
    if not matching:
        return _UNREADABLE + f"it is encrypted with {description}, which the encryption configuration lacks".encode()
    return _UNREADABLE + f"{description} does not decrypt it: it was changed, or belongs to another object".encode()


def _decrypt(key: Key, derived: bytes, bound: bytes, body: bytes) -> bytes:
    if key.algorithm != "aescbc":
        return _aead(key, derived).decrypt(_NONCE, body, bound)
    body, signature = body[:-_MAC], body[-_MAC:]
    _mac(derived, bound + body).verify(signature)
    decryptor = Cipher(algorithms.AES(derived[:32]), modes.CBC(derived[32:48])).decryptor()
    unpadder = padding.PKCS7(_BLOCK * 8).unpadder()
    return unpadder.update(decryptor.update(body) + decryptor.finalize()) + unpadder.finalize()


def _derive_key(key: Key, where: bytes, salt: bytes) -> bytes:
    length = 80 if key.algorithm == "aescbc" else 32
    info = b"kybern " + key.algorithm.encode() + b" " + where
    return HKDF(hashes.SHA256(), length, salt, info).derive(key.secret)


def _aead(key: Key, derived: bytes) -> AESGCM | ChaCha20Poly1305:
    return AESGCM(derived) if key.algorithm == "aesgcm" else ChaCha20Poly1305(derived)


def _mac(derived: bytes, data: bytes) -> hmac.HMAC:
    code = hmac.HMAC(derived[48:], hashes.SHA256())
    code.update(data)
    return code


class Keyring:
    """The encryption keys to write with, and all keys to read with."""

    def __init__(self, rules: Sequence[Rule]) -> None:
        self._groups = {r.plural: r.group for r in built_in().stored()}
        self._use(rules)

    def _use(self, rules: Sequence[Rule]) -> None:
        self._rules = rules
        self._chosen: dict[bytes, Key | None] = {}
        self._keys = tuple(dict.fromkeys(key for rule in rules for key in rule.keys))

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the keys to read with."""
        return tuple(key.name for key in self._keys)

    @property
    def encrypts_secrets(self) -> bool:
        """Whether a Secret that is written now is encrypted."""
        return self.writing(_SECRETS) is not None

    def writing(self, where: bytes) -> Key | None:
        """The encryption key for a store key; None for plain text."""
        if not where.startswith(REGISTRY):
            return None
        _, _, first, second, *_ = (*where.split(b"/", 4), b"")
        about = first if first.decode(errors="replace") in self._groups else first + b"/" + second
        if about not in self._chosen:
            group, _, plural = about.decode(errors="replace").partition("/")
            named = (plural, group) if plural else (group, self._groups.get(group, ""))
            rule = next((r for r in self._rules if r.covers(*named)), None)
            self._chosen[about] = rule.writing if rule is not None else None
        return self._chosen[about]

    def seal(self, where: bytes, value: bytes) -> bytes:
        """Encode a value for storage."""
        key = self.writing(where)
        return value if key is None else seal(key, where, value)

    def seal_if_plain(self, where: bytes, value: bytes) -> bytes:
        """Encrypt a stored value if it is plain text and should not be. The empty value of a deletion stays."""
        return value if not value or value.startswith(_MARK) else self.seal(where, value)

    def unseal(self, where: bytes, value: bytes) -> bytes:
        """Decrypt a stored value, or return an error marker (see `problem`)."""
        return unseal(self._keys, where, value)

    def stale(self, where: bytes, value: bytes) -> bool:
        """Whether a stored value needs rewriting to match the current configuration."""
        key = self.writing(where)
        return sealed_with(value) != (IDENTITY if key is None else f"{key.algorithm}/{key.name}")


class MasterKeyring(Keyring):
    """The keys of a master's file, as read at the start; none without a file.

    Stored (0.6.0): a file that waits for the other masters is read again before each write of a Secret. So all of a
    master's processes begin to encrypt at one moment, and without a restart.
    """

    def __init__(self, path: Path | None) -> None:
        """Raises StartupError when the file is unreadable or invalid."""
        self._waiting: Path | None = None
        # `encryption.read` says better what is wrong with the file.
        with suppress(OSError):
            self._waiting = path if path is not None and encryption.is_waiting(path) else None
        super().__init__(encryption.read(path) if path is not None else ())

    @override
    def writing(self, where: bytes) -> Key | None:
        if self._waiting is not None and where.startswith(_SECRETS):
            # The file may be unreadable for a moment. This master then still reports that it does not encrypt.
            with suppress(OSError, StartupError):
                if not encryption.is_waiting(self._waiting):
                    self._use(encryption.read(self._waiting))
                    self._waiting = None
        return super().writing(where)


class EncryptedStore(StoreClient):
    """Implements `StoreClient` over another one."""

    def __init__(self, store: StoreClient, keyring: Keyring) -> None:
        self._store = store
        self._keyring = keyring

    def _plain(self, pair: KeyValue) -> KeyValue:
        value = self._keyring.unseal(pair.key, pair.value)
        return pair if value is pair.value else replace(pair, value=value)

    def _sealed(self, operations: Sequence[Operation]) -> list[Operation]:
        return [
            Put(o.key, self._keyring.seal(o.key, o.value), o.lease, o.reserve) if isinstance(o, Put) else o
            for o in operations
        ]

    @override
    async def revision(self) -> int:
        return await self._store.revision()

    @override
    async def range(self, start: bytes, end: bytes | None = None, *, limit: int = 0, revision: int = 0) -> RangeResult:
        result = await self._store.range(start, end, limit=limit, revision=revision)
        return replace(result, items=[self._plain(pair) for pair in result.items])

    @override
    async def txn(
        self, compares: Sequence[Compare], then: Sequence[Operation], otherwise: Sequence[Operation] = ()
    ) -> TxnResult:
        """Run a transaction. Comparing values is not supported."""
        done = await self._store.txn(compares, self._sealed(then), self._sealed(otherwise))
        return replace(done, reads=[pair and self._plain(pair) for pair in done.reads])

    @override
    async def watch(self, start: bytes, end: bytes, *, since: int) -> AsyncGenerator[WatchBatch, None]:
        batches = self._store.watch(start, end, since=since)
        async with aclosing(batches):  # type: ignore[type-var] # both stores' are generators
            async for batch in batches:
                yield replace(batch, changes=[self._changed(change) for change in batch.changes])

    def _changed(self, change: Change) -> Change:
        value = change.value if change.deleted else self._plain(change.value)
        return Change(value, change.previous and self._plain(change.previous))

    @override
    async def request_progress(self) -> None:
        await self._store.request_progress()

    @override
    async def lease_grant(self, ttl: int) -> int:
        return await self._store.lease_grant(ttl)

    @override
    async def lease_keep_alive(self, lease: int) -> bool:
        return await self._store.lease_keep_alive(lease)

    @override
    async def lease_revoke(self, lease: int) -> None:
        await self._store.lease_revoke(lease)

    @override
    async def close(self) -> None:
        await self._store.close()
