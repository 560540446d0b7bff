"""Values that are encrypted in the store: keys, their exchange, and values in a place that is not theirs."""

from __future__ import annotations

import base64
from pathlib import Path
from typing import Any

import msgspec
import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.encrypted import EncryptedStore, Keyring, problem
from kybern.client.memory_store import MemoryStore
from kybern.client.reencryption import reencrypt
from kybern.client.store import Delete, Put, prefix_end
from kybern.config.encryption import Key, for_secrets, read, render
from kybern.daemon import StartupError
from master.apiserver.local_client import LocalClient
from master.apiserver.server import ApiServer
from master.auth import users

PLACE = b"/registry/secrets/team/door"
PLAIN = b'{"kind":"Secret","data":{"code":"c2VzYW1l"}}'
FIRST = render(for_secrets(Key("secretbox", "first", b"1" * 32)))


def key(name: str, size: int = 32) -> dict[str, str]:
    return {"name": name, "secret": base64.b64encode(name.encode().ljust(size, b"-")).decode()}


def keyring(folder: Path, *providers: dict[str, Any], names: tuple[str, ...] = ("secrets",)) -> Keyring:
    rule = {"resources": names, "providers": providers}
    document = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration", "resources": [rule]}
    (folder / "keys").write_bytes(msgspec.yaml.encode(document))
    return Keyring(read(folder / "keys"))


@pytest.mark.parametrize(("algorithm", "size"), [("aescbc", 16), ("aesgcm", 24), ("secretbox", 32)])
def test_ciphertext_is_bound_to_its_store_key(tmp_path: Path, algorithm: str, size: int) -> None:
    ring = keyring(tmp_path, {algorithm: {"keys": [key("one", size)]}})
    sealed = ring.seal(PLACE, PLAIN)
    assert b"sesame" not in sealed
    assert PLAIN[10:20] not in sealed
    assert sealed != ring.seal(PLACE, PLAIN)
    assert ring.unseal(PLACE, sealed) == PLAIN
    assert "belongs to another object" in problem(ring.unseal(b"/registry/secrets/team/window", sealed))
    assert "it was changed" in problem(ring.unseal(PLACE, sealed[:-1] + bytes([sealed[-1] ^ 1])))
    other = keyring(tmp_path, {algorithm: {"keys": [key("two", size)]}})
    assert f'the key "one" ({algorithm}), which the encryption' in problem(other.unseal(PLACE, sealed))


def test_rules_name_resources_as_kubernetes_does(tmp_path: Path) -> None:
    one = {"secretbox": {"keys": [key("one")]}}

    def written(*names: str) -> list[bool]:
        ring = keyring(tmp_path, one, names=names)
        places = (PLACE, b"/registry/deployments/a/b", b"/registry/example.com/tunes/a/b", b"/kybern/claims/nodeport/1")
        return [ring.writing(place) is not None for place in places]

    assert written("secrets") == [True, False, False, False]
    assert written("*.apps", "tunes.example.com") == [False, True, True, False]
    assert written("*.") == [True, False, False, False]
    assert written("*.*") == [True, True, True, False]


@pytest.mark.parametrize(
    ("provider", "message"),
    [
        ({"kms": {}}, "unknown field `kms`"),
        ({"aesgcm": {"keys": [key("a", 20)]}}, r"keys\[0\].secret must be 16 or 24 or 32 random bytes"),
        ({"aesgcm": {"keys": [key("a"), key("a")]}}, "two keys have the same name"),
        ({}, "must name exactly one of aescbc, aesgcm, secretbox, identity"),
    ],
)
def test_invalid_encryption_config_is_reported(tmp_path: Path, provider: dict[str, Any], message: str) -> None:
    with pytest.raises(StartupError, match=message):
        keyring(tmp_path, provider)


async def test_key_rotation_and_missing_key(tmp_path: Path) -> None:
    store = MemoryStore()

    async def stored() -> bytes:
        return (await store.range(b"/registry/secrets/default/door")).items[0].value

    async def served(ring: Keyring | None, act: Any) -> Any:
        kept = store if ring is None else EncryptedStore(store, ring)
        async with ApiServer(kept) as server:
            return await act(LocalClient(server.handlers, users.APISERVER))

    async def make(client: LocalClient) -> None:
        await client.create(resources.NAMESPACES, {"metadata": {"name": "default"}})
        await client.create(resources.SECRETS, {"metadata": {"name": "door"}, "data": {"code": "c2VzYW1l"}}, "default")

    async def look(client: LocalClient) -> Any:
        assert len((await client.list(resources.SECRETS)).items) == 1
        return msgspec.json.decode(await client.get(resources.SECRETS, "door", "default"))["data"]

    await served(None, make)
    assert b"c2VzYW1l" in await stored()
    (tmp_path / "first").write_text(FIRST, encoding="utf-8")
    first = Keyring(read(tmp_path / "first"))
    # What was stored before is read as it is, and written anew on demand.
    assert await served(first, look) == {"code": "c2VzYW1l"}
    assert (await reencrypt(store, first, rewrite=True)).rewritten == 1
    assert (await stored()).startswith(b"kybern:enc:secretbox:first:")
    assert (await reencrypt(store, first, rewrite=True)).rewritten == 0
    assert await served(first, look) == {"code": "c2VzYW1l"}
    [rule] = msgspec.yaml.decode(FIRST)["resources"]
    both = keyring(tmp_path, {"aesgcm": {"keys": [key("new")]}}, *rule["providers"])
    assert await served(both, look) == {"code": "c2VzYW1l"}
    assert (await reencrypt(store, both, rewrite=True)).keys["aesgcm/new"] == 1
    # The old key has done its duty; the new one has not.
    for ring, why in ((first, 'the key "new" (aesgcm), which'), (None, "has no encryption configuration")):
        with pytest.raises(StatusError) as refused:
            await served(ring, look)
        assert refused.value.message.startswith("the stored object /registry/secrets/default/door cannot be read")
        assert why in refused.value.message


@pytest.mark.parametrize(
    ("writer", "keys"), [("new", {"aesgcm/new": 1}), ("old", {"aesgcm/old": 1}), ("a deletion", {})]
)
async def test_a_rewrite_counts_an_object_that_changes_meanwhile_as_it_is_stored(
    tmp_path: Path, writer: str, keys: dict[str, int]
) -> None:
    rings = {
        "old": keyring(tmp_path, {"aesgcm": {"keys": [key("old"), key("new")]}}),
        "new": keyring(tmp_path, {"aesgcm": {"keys": [key("new"), key("old")]}}),
    }
    change = Put(PLACE, rings[writer].seal(PLACE, PLAIN)) if writer in rings else Delete(PLACE)

    class ChangedAfterTheRead(MemoryStore):
        async def range(self, *arguments: Any, **options: Any) -> Any:
            page = await super().range(*arguments, **options)
            await self.txn([], [change])
            return page

    store = ChangedAfterTheRead()
    await store.txn([], [Put(PLACE, rings["old"].seal(PLACE, PLAIN))])
    summary = await reencrypt(store, rings["new"], rewrite=True)
    assert summary.keys == keys
    assert summary.rewritten == 0


async def test_moved_ciphertext_is_rejected(tmp_path: Path) -> None:
    store = MemoryStore()
    ring = keyring(tmp_path, {"aescbc": {"keys": [key("one")]}})
    kept = EncryptedStore(store, ring)
    await kept.txn((), [Put(PLACE, PLAIN)])
    [pair] = (await store.range(PLACE)).items
    await store.txn((), [Put(b"/registry/secrets/mine/door", pair.value)])
    range_result = await kept.range(b"/registry/", prefix_end(b"/registry/"))
    assert [bool(problem(p.value)) for p in range_result.items] == [True, False]
