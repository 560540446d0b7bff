"""Stored (0.6.0): gives the masters of an unencrypted cluster one key. Writes `master.yaml` and the encryption file.

Each master derives the key at its start from the key of service account tokens, which all masters have. So they agree
without SSH and in any order. A master only reads with that key, until `master.encryption.keeper` has seen that all do.
"""

from __future__ import annotations

import contextlib
import logging
from pathlib import Path

import msgspec
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from kybern import atomic_file, presence
from kybern.bootstrap import bundles
from kybern.bootstrap.certificates import ENCRYPTION_FILE
from kybern.config import encryption, yaml_edit, yaml_file
from kybern.config.encryption import Key, Rule
from kybern.config.models import MasterConfig
from kybern.daemon import StartupError
from kybern.errors import UserError
from kybern.struct import replace

log = logging.getLogger(__name__)


def provide(config_file: Path, config: MasterConfig) -> MasterConfig:
    """Return a master's configuration with an encryption file. One that it names already stays as it is.

    A failure is only logged: this master then lacks the key, so no master writes with it.
    """
    if config.encryption is not None or "apiserver" not in config.components:
        return config
    folder = config_file.absolute().parent
    path = folder / ENCRYPTION_FILE
    try:
        # Data may be encrypted with the keys of a file that `master.yaml` no longer names.
        rules = encryption.read(path) if presence.exists(path) else (encryption.for_secrets(derived(config)),)
        if len(rules) == 1 and rules[0].keys:
            text = encryption.WAITING + encryption.render(Rule(rules[0].resources, None, rules[0].keys))
            bundles.write(folder, {ENCRYPTION_FILE: text.encode()}, force=True)
        bundles.write(folder, {config_file.name: _naming(config_file.read_bytes(), path)}, force=True)
    except (OSError, ValueError, StartupError, UserError) as error:
        log.warning("Secrets stay unencrypted, because this master cannot keep a key: %s", error)
        return config
    provided: MasterConfig = replace(config, encryption=path)
    return provided


def _naming(data: bytes, path: Path) -> bytes:
    """The content of `master.yaml` with this encryption file. Raises ValueError."""
    # A file that is written from the model lacks the settings with today's default, and a migration looks for those.
    written = yaml_file.parse(data)
    wanted = written | {"encryption": str(path)}
    with contextlib.suppress(ValueError):
        if yaml_file.parse(edited := yaml_edit.edit(data, written, wanted)) == wanted:
            return edited
    return msgspec.yaml.encode(wanted)


def derived(config: MasterConfig) -> Key:
    """The key that `provide` gives a master which has none. Raises OSError."""
    # Versions must agree on this result: the masters of one cluster may get their keys from different ones.
    derivation = HKDF(hashes.SHA256(), 32, None, b"kybern first encryption key")
    return encryption.new_key(derivation.derive(config.service_account_key.read_bytes()))


def waiting_key(path: Path) -> Key | None:
    """The key with which this master is to write once all masters read with it; None if there is none.

    Raises:
        OSError, StartupError: when the file cannot be read.
    """
    match encryption.read(path) if encryption.is_waiting(path) else ():
        case [Rule(writing=None, keys=[key, *_])]:
            return key
        case _:
            return None


def begin_writing(path: Path, key: Key) -> None:
    """Make the waiting key the one that encrypts, unless the file has changed. Raises as `waiting_key` does."""
    if waiting_key(path) == key:
        (rule,) = encryption.read(path)
        atomic_file.write(path.resolve(), encryption.render(Rule(rule.resources, key, rule.keys)).encode())
