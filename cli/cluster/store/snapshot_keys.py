"""Makes sure that a master can decrypt the Secrets of a snapshot, before `kybern store snapshot restore` loads it."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from cli.shared import saved_keys
from cli.shared.reporting import Report
from kybern import atomic_file, presence
from kybern.bootstrap import encryption_key
from kybern.bootstrap.bundles import load_config
from kybern.client.encrypted import problem, sealed_with, unseal
from kybern.config import encryption
from kybern.config.encryption import IDENTITY, Key, Rule
from kybern.config.models import MasterConfig
from kybern.errors import UserError
from kybern.formats import snapshots
from kybern.formats.snapshots import InvalidSnapshotError

# By the name of an encryption key, the store keys and the values that it has encrypted.
Sealed = Mapping[str, Sequence[tuple[bytes, bytes]]]


def provide(snapshot: Path, folder: Path, report: Report) -> None:
    """Add the saved keys that a snapshot needs to the file of the master in `folder`, for reading.

    Raises:
        UserError: when a key is nowhere; nothing is changed then.
    """
    # A store that serves no master, or a damaged file, is left to the restore itself.
    if (config := load_config(folder / "master.yaml", MasterConfig)) is None:
        return
    try:
        sealed = by_key(snapshots.values(snapshot))
    except InvalidSnapshotError:
        return
    # The file is not written from the snapshot's keys, because the other masters may encrypt with a newer one.
    if config.encryption is not None and not presence.exists(config.encryption):
        raise UserError(
            f"this master's {config.encryption} is missing; nothing was changed",
            "copy it from another master. If none has it, copy your cluster's newest file encryption-key-* there, "
            f"from the folder {saved_keys.FOLDER} beside your kubeconfig",
        )
    own = encryption.keys_in(config.encryption)
    if not (lacking := {name: pairs for name, pairs in sealed.items() if not _opens(own, pairs)}):
        return
    places = saved_keys.places(snapshot)
    saved = saved_keys.encryption_keys(places)
    # Stored (0.6.0): the master's files may be a copy from before the upgrade that encrypted the snapshot.
    with contextlib.suppress(OSError):
        saved += [encryption_key.derived(config)] if config.encryption is None else []
    needed = []
    for name, pairs in lacking.items():
        if (key := next((key for key in saved if _opens([key], pairs)), None)) is None:
            raise UserError(
                f"{snapshot} has objects that are encrypted with the key {name}, which is neither among this master's "
                f"keys nor in {' or '.join(map(str, places))}; nothing was changed",
                f"copy the folder {saved_keys.FOLDER} from beside your kubeconfig to {snapshot.absolute().parent}",
            )
        needed.append(key)
    _add(encryption_key.provide(folder / "master.yaml", config).encryption, needed)
    report(f"This master now also reads with the key {', '.join(key.name for key in needed)}.")


def by_key(values: Iterable[tuple[bytes, bytes]]) -> Sealed:
    """Group the encrypted among the last values of each store key. A restore drops the earlier ones. Pure."""
    last: dict[bytes, bytes] = {}
    for where, value in values:
        last.pop(where, None)
        if sealed_with(value) != IDENTITY:
            last[where] = value
    sealed: dict[str, list[tuple[bytes, bytes]]] = {}
    for where, value in last.items():
        sealed.setdefault(sealed_with(value), []).append((where, value))
    return sealed


def _opens(keys: Sequence[Key], pairs: Iterable[tuple[bytes, bytes]]) -> bool:
    """One value proves the key. Another may be damaged, which must not stop the restore."""
    return any(not problem(unseal(keys, where, value)) for where, value in pairs)


def _add(path: Path | None, keys: Sequence[Key]) -> None:
    if path is None:
        raise UserError("this master cannot keep a key; nothing was changed", "does it need root?")
    rule, *others = encryption.read(path)
    if not (keys := [key for key in keys if key not in rule.keys]):
        return
    names = {(key.algorithm, key.name) for key in rule.keys}
    if others or any((key.algorithm, key.name) in names for key in keys):
        raise UserError(
            f"{path} lacks the saved key {keys[0].name}, and has several rules or another key of that name; "
            "nothing was changed",
            "append the saved file's rule to that file's `resources` on every master",
        )
    first_line = encryption.WAITING if encryption.is_waiting(path) else ""
    text = first_line + encryption.render(Rule(rule.resources, rule.writing, (*rule.keys, *keys)))
    atomic_file.write(path.resolve(), text.encode())
