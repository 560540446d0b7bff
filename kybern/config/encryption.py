"""Reads Kubernetes' EncryptionConfiguration: which resources are encrypted in the store, and with which keys."""

from __future__ import annotations

import base64
import binascii
import hashlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import msgspec

from kybern.config.loading import load
from kybern.daemon import StartupError
from kybern.struct import Frozen

_API_VERSION = "apiserver.config.k8s.io/v1"
_KIND = "EncryptionConfiguration"
_KEY_SIZES = {"aescbc": (16, 24, 32), "aesgcm": (16, 24, 32), "secretbox": (32,)}
IDENTITY = "identity"
# Stored (0.6.0): the first line of the file in which a master of an unencrypted cluster gets its key. It tells that
# file from one in which a user has chosen plain text.
WAITING = "# Kybern encrypts with the first key as soon as every master can read with it.\n"


class _Part(Frozen, forbid_unknown_fields=True, rename="camel"):
    pass


class _Key(_Part):
    name: str
    secret: str


class _Keys(_Part):
    keys: list[_Key]


class _IdentityProvider(_Part):
    pass


class _Provider(_Part):
    aescbc: _Keys | None = None
    aesgcm: _Keys | None = None
    secretbox: _Keys | None = None
    identity: _IdentityProvider | None = None


class _Rule(_Part):
    resources: list[str]
    providers: list[_Provider]


class _Configuration(_Part):
    api_version: str
    kind: str
    resources: list[_Rule]


@dataclass(frozen=True, slots=True)
class Key:
    """A key, and how it is used: `aescbc`, `aesgcm` or `secretbox`."""

    algorithm: str
    name: str
    secret: bytes


@dataclass(frozen=True, slots=True)
class Rule:
    """Resources (`secrets`, `*.apps`, `*.`, `*.*`) and their keys; without `writing` they are stored in plain text."""

    resources: tuple[str, ...]
    writing: Key | None
    keys: tuple[Key, ...]

    def covers(self, plural: str, group: str) -> bool:
        """Whether the rule covers a resource."""
        qualified = f"{plural}.{group}" if group else plural
        return not {qualified, f"*.{group}", "*.*"}.isdisjoint(self.resources)


def read(path: Path) -> tuple[Rule, ...]:
    """The rules of a file, in their order: the first that covers a resource counts.

    Raises:
        StartupError: when it is unreadable or invalid.
    """
    configuration = load(path, _Configuration)
    if (configuration.api_version, configuration.kind) != (_API_VERSION, _KIND):
        raise StartupError(f"the configuration {path}: apiVersion and kind must be {_API_VERSION} and {_KIND}")
    try:
        return tuple(_rule(rule, f"resources[{at}]") for at, rule in enumerate(configuration.resources))
    except ValueError as error:
        raise StartupError(f"the configuration {path} is not valid: {error}") from error


def keys_in(path: Path | None) -> tuple[Key, ...]:
    """The keys of all rules of a file, or none without a file. Raises as `read` does."""
    return tuple(key for rule in (read(path) if path is not None else ()) for key in rule.keys)


def _rule(rule: _Rule, where: str) -> Rule:
    if not rule.resources or not rule.providers:
        raise ValueError(f"{where} needs resources and providers")
    provider_keys = [list(_keys(p, f"{where}.providers[{at}]")) for at, p in enumerate(rule.providers)]
    keys = tuple(key for keys in provider_keys for key in keys)
    names = [(key.algorithm, key.name) for key in keys]
    if len(set(names)) < len(names):
        raise ValueError(f"{where}: two keys have the same name")
    return Rule(tuple(rule.resources), provider_keys[0][0] if provider_keys[0] else None, keys)


def _keys(provider: _Provider, where: str) -> Iterator[Key]:
    named = {n: getattr(provider, n) for n in (*_KEY_SIZES, IDENTITY) if getattr(provider, n) is not None}
    if len(named) != 1:
        raise ValueError(f"{where} must name exactly one of {', '.join((*_KEY_SIZES, IDENTITY))}")
    [(algorithm, provider_config)] = named.items()
    if algorithm == IDENTITY:
        return
    if not provider_config.keys:
        raise ValueError(f"{where}.{algorithm}.keys is empty")
    for at, key in enumerate(provider_config.keys):
        field = f"{where}.{algorithm}.keys[{at}]"
        if not key.name or ":" in key.name or not key.name.isprintable():
            raise ValueError(f"{field}.name must be a text without colons")
        try:
            secret = base64.b64decode(key.secret.strip(), validate=True)
        except binascii.Error:
            secret = b""
        if len(secret) not in _KEY_SIZES[algorithm]:
            sizes = " or ".join(map(str, _KEY_SIZES[algorithm]))
            raise ValueError(f"{field}.secret must be {sizes} random bytes in base64")
        yield Key(algorithm, key.name, secret)


def new_key(secret: bytes) -> Key:
    """A key that is named after its secret, so that the keys of any clusters can stand in one file."""
    return Key("secretbox", f"key-{hashlib.sha256(secret).hexdigest()[:8]}", secret)


def for_secrets(key: Key) -> Rule:
    """The rule that encrypts Secrets with one key."""
    return Rule(("secrets",), key, (key,))


def is_waiting(path: Path) -> bool:
    """Whether a file begins with `WAITING`.

    Raises:
        OSError: when it cannot be read.
    """
    return path.read_bytes().startswith(WAITING.encode())


def render(rule: Rule) -> str:
    """The file that has one rule."""

    def provider(key: Key | None) -> dict[str, object]:
        if key is None:
            return {IDENTITY: {}}
        return {key.algorithm: {"keys": [{"name": key.name, "secret": base64.b64encode(key.secret).decode()}]}}

    providers = [provider(key) for key in dict.fromkeys([rule.writing, *rule.keys, None])]
    rules = [{"resources": list(rule.resources), "providers": providers}]
    return msgspec.yaml.encode({"apiVersion": _API_VERSION, "kind": _KIND, "resources": rules}).decode()
