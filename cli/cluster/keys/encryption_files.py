"""Reads, writes and plans a master's encryption file while encryption is switched on or its key is rotated.

The file has the keys with which the API server encrypts objects in the store. Its `Rule` names the resources to
encrypt, the keys that can decrypt them, and the writing key, which encrypts new writes. A key is pending from the first
step of `kybern cluster encrypt` that introduces it until all objects are rewritten; a marker file holds its name.

`cli.cluster.keys.encrypt_command` calls `plan` on the user's computer. `read_state` and `write_state` run on each
master, whose configuration is in `folder`.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from cli.shared import manual
from kybern import atomic_file
from kybern.bootstrap import bundles
from kybern.bootstrap.certificates import ENCRYPTION_FILE
from kybern.config import encryption
from kybern.config.encryption import Rule
from kybern.config.loading import load
from kybern.config.models import MasterConfig
from kybern.errors import UserError
from kybern.struct import Frozen, replace

_PENDING_FILE = "pki/encryption.pending"


class EncryptionState(Frozen):
    """A master's encryption rule: which resources it encrypts, and with which keys."""

    rule: Rule = Rule(("secrets",), None, ())
    # The name of the key that an unfinished run is introducing.
    pending: str = ""


def _by_hand() -> str:
    return f"{manual.page('reference/on-a-server.md')} says how to change the keys by hand"


def read_state(folder: Path) -> EncryptionState:
    """Read a master's encryption state.

    An encryption file that `master.yaml` does not name is returned without a writing key. Its keys are kept, because
    data may still be encrypted with them.

    Raises:
        UserError: when the file has several rules.
    """
    configured = load(folder / "master.yaml", MasterConfig).encryption
    path, marker = configured or folder / ENCRYPTION_FILE, folder / _PENDING_FILE
    pending = marker.read_text() if marker.exists() else ""
    if configured is None and not path.exists():
        return EncryptionState(pending=pending)
    rules = encryption.read(path)
    if len(rules) != 1:
        raise UserError(f"{path} has {len(rules)} rules, and this command handles only one rule", _by_hand())
    return EncryptionState(rules[0] if configured else Rule(rules[0].resources, None, rules[0].keys), pending)


def write_state(folder: Path, state: EncryptionState) -> None:
    """Write a master's encryption file and `master.yaml`. The daemon reads them only when it starts."""
    config = load(folder / "master.yaml", MasterConfig)
    path = config.encryption or folder / ENCRYPTION_FILE
    if state.pending:
        atomic_file.write(folder / _PENDING_FILE, state.pending.encode())
    atomic_file.write(path.resolve(), encryption.render(state.rule).encode())
    edited = bundles.edit_config(folder / "master.yaml", replace(config, encryption=path))
    bundles.write(folder, {"master.yaml": edited}, force=True)
    if not state.pending:
        (folder / _PENDING_FILE).unlink(missing_ok=True)


def plan(states: Mapping[str, EncryptionState], secret: bytes, *, rotate: bool) -> list[tuple[str, EncryptionState]]:
    """Return the states to write to the masters, in order, each followed by a restart. Pure.

    `secret` becomes the new key, unless an interrupted run has introduced one. No master writes with the new key before
    all masters can read with it, or the others would fail to decrypt its objects. Earlier keys are kept, for older
    snapshots.

    Raises:
        UserError: when the masters' files contradict each other.
    """
    rules = [state.rule for state in states.values()]
    keys = tuple(dict.fromkeys(key for rule in rules for key in rule.keys))
    resources = {rule.resources for rule in rules if rule.keys} or {rules[0].resources}
    if len(resources) > 1 or len({(key.algorithm, key.name) for key in keys}) < len(keys):
        raise UserError("the masters' encryption files contradict each other; nothing was changed", _by_hand())
    pending = {state.pending for state in states.values()} - {""}
    if not (pending or rotate) and rules[0].writing and all(rule.writing == rules[0].writing for rule in rules):
        return []
    new_key = next((key for key in keys if key.name in pending), None)
    if new_key is None:
        new_key = encryption.new_key(secret)
        keys = (*keys, new_key)
    (covered,) = resources
    # In the first round, each master gets the new key and keeps its writing key. A single master needs no such round,
    # and if a master writes with the new key already, an interrupted run has completed the round.
    read_steps = [(name, state.rule.writing) for name, state in states.items()]
    if len(states) == 1 or any(rule.writing == new_key for rule in rules):
        read_steps = []
    steps = [*read_steps, *((name, new_key) for name in states)]
    return [(name, EncryptionState(Rule(covered, writing, keys), new_key.name)) for name, writing in steps]
