"""Stored (0.6.0): it and earlier releases kept a project's deploys in four Secrets. This reads them as one list. Pure.

`current` and `previous` had one deploy each, `way-back` the one from before the present images, and `earlier` the
manifests of further ones by number. A deploy's `backups` were made when it was left.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from itertools import pairwise
from typing import Any

import msgspec

from cli.compose.cluster.objects import CLAIM, images_of
from cli.compose.cluster.revisions import unpack
from cli.compose.mounted import COPY_PREFIX
from cli.compose.naming import APPLIED, CURRENT, PREVIOUS

PARTS = ("way-back", "earlier")


class _Backups(msgspec.Struct):
    claims: dict[str, str] = {}
    # Of the current deploy: `used` after a `run` with a newer image, and `returned` or `restored` after a rollback.
    phase: str = ""


def decoded(text: bytes, kind: Any) -> Any:
    """Return the JSON value of a Secret's key, or None if it is damaged."""
    try:
        return msgspec.json.decode(text, type=kind)
    except msgspec.MsgspecError:
        return None


def entries(stored: Mapping[str, Mapping[str, bytes]]) -> list[dict[str, bytes]]:
    """Return the deploys, oldest first, with the keys of today's entries. The last one is the current deploy."""
    current, way_back = dict(stored[CURRENT]), dict(stored["way-back"])
    older = {
        int(key): {"revision": packed, "number": key.encode(), APPLIED: b"true"}
        for key, packed in stored["earlier"].items()
        if key.isdecimal()
    }
    # The way back counted only while the current deploy named the digest of its backups.
    mark = hashlib.sha256(msgspec.json.encode(_backups(way_back).claims, order="deterministic")).hexdigest()
    if current.get("way-back") == mark.encode():
        older[_number(way_back)] = way_back
    number, phase = _number(current), _backups(current).phase
    # A rollback gave its entry the number of its target.
    is_rollback = phase in ("returned", "restored") or 0 < number < _number(stored[PREVIOUS])
    listed = [older[each] for each in sorted(older) if not each or each != number]
    listed += [dict(stored[PREVIOUS])] if stored[PREVIOUS] else []
    if phase or is_rollback:
        # The deploy is listed twice: as it was at its backups, and as it is after the `run` or the rollback.
        position = max(len(listed) - 1, 0) if is_rollback else len(listed)
        listed.insert(position, dict(current))
        current |= {"steps-back": b"%d" % (len(listed) - position)} if is_rollback else {"tried": b'["?"]'}
        current |= {"restored": b"true"} if phase == "restored" else {}
    saved = _backups(current).claims if is_rollback else {}
    for entry, successor in pairwise([*listed, current]):
        lacking = _without_backup(entry, successor)
        if saved and successor is current:
            # The rollback has only undone an update, which could change no other claim than those that it saved.
            lacking = {claim: "" for claim in lacking if claim in saved}
        entry["last-backups"] = msgspec.json.encode(_backups(entry).claims or lacking)
    return [*listed, current]


def _number(entry: Mapping[str, bytes]) -> int:
    return decoded(entry.get("number", b""), int) or 0


def _backups(entry: Mapping[str, bytes]) -> _Backups:
    return decoded(entry.get("backups", b""), _Backups) or _Backups()


def _without_backup(entry: Mapping[str, bytes], successor: Mapping[str, bytes]) -> dict[str, str]:
    """Mark a deploy's claims as not backed up if other images have followed it. A later backup may be migrated."""
    before, after = (unpack(each.get("revision", b"")) for each in (entry, successor))
    if before is None or (after is not None and images_of(before.documents) == images_of(after.documents)):
        return {}
    return {name: "" for kind, name in before.needs if kind == CLAIM and not name.startswith(COPY_PREFIX)}
