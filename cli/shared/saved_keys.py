"""Keeps a cluster's encryption keys and its backups' passwords on the user's computer, and finds them for a restore.

They are in `kybern-keys/NAME-ID/` beside the kubeconfig. ID is that of the cluster's CA, which a restored cluster and
a replaced CA keep. Each key and each password is a file that is named after its content, so none replaces another.
"""

from __future__ import annotations

import contextlib
import hashlib
import re
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from cli.shared.reporting import Report, warning
from kybern import atomic_file, pki
from kybern.api import resources
from kybern.api.records.backups.volume_backups import PASSWORD_SECRET
from kybern.api.types import Secret
from kybern.backups import keys
from kybern.backups.keys import SYSTEM
from kybern.bootstrap import settings_editor
from kybern.client.kubeconfig import default_files
from kybern.client.objects import ObjectsClient
from kybern.config import encryption
from kybern.config.encryption import Key
from kybern.daemon import StartupError
from kybern.errors import UserError
from kybern.struct import Frozen

FOLDER = "kybern-keys"
_ID_LENGTH = 12
_KEY = "encryption-key"
_PASSWORD = "backup-password"  # noqa: S105 - a file name
_DESTINATION = "backup-destination"


class Keys(Frozen):
    """What is saved of a cluster, and the result of the call `keys`. The password is empty before any backup."""

    cluster: str
    ca_id: str
    destination: str = ""
    password: str = ""
    encryption: tuple[Key, ...] = ()

    def __repr__(self) -> str:
        return f"Keys({self.cluster})"


async def of_cluster(api: ObjectsClient) -> Keys:
    """Read what the API knows, which is all but the encryption keys.

    Raises:
        StatusError, BackupError: when the password may not or cannot be read.
    """
    secret = await api.find(resources.SECRETS, PASSWORD_SECRET, SYSTEM)
    settings = (await settings_editor.read(api)).effective()
    published = await api.find(resources.CONFIG_MAPS, "kube-root-ca.crt", SYSTEM) or {}
    return Keys(
        settings.get("name", ""),
        pki.own_cluster_id(published.get("data", {}).get("ca.crt", "").encode()),
        (settings.get("volume_backup") or {}).get("destination", ""),
        keys.password_of(msgspec.convert(secret, Secret)).text if secret is not None else "",
    )


def save(kubeconfigs: Sequence[Path], saved: Keys, report: Report) -> bool:
    """Write the files that are missing, say so, and return whether all are there.

    A failure is a warning, because the cluster has the keys too.
    """
    root = next(filter(Path.exists, kubeconfigs), kubeconfigs[0]).absolute().parent / FOLDER
    folder = root / re.sub(r"[^\w-]", "-", f"{saved.cluster}-{saved.ca_id[:_ID_LENGTH]}")
    news = []
    try:
        for each in (root, folder):
            atomic_file.make_directories(each, mode=0o700)
        # A kubeconfig may lie in a project's folder.
        if not (root / ".gitignore").exists():
            atomic_file.write(root / ".gitignore", b"*\n")
        if sum(_write(folder, _KEY, encryption.render(encryption.for_secrets(key))) for key in saved.encryption):
            news.append("the encryption key")
        if saved.destination:
            _write(folder, _DESTINATION, f"{saved.destination.rstrip('/')}\n")
        if saved.password and _write(folder, _PASSWORD, f"{saved.password}\n"):
            news.append("the backups' password")
    except OSError as error:
        report(warning(f"the keys that a restore needs are not saved in {folder}: {error.strerror or error}"))
        return False
    if news:
        report(f"Saved {' and '.join(news)} in {folder}.")
    return True


def _write(folder: Path, kind: str, text: str) -> bool:
    """Write a file unless it is there and whole, and return whether it was written."""
    data = text.encode()
    path = folder / f"{kind}-{hashlib.sha256(data).hexdigest()[:_ID_LENGTH]}"
    if path.exists() and path.read_bytes() == data:
        return False
    atomic_file.write(path, data, mode=0o600)
    return True


def places(*beside: Path) -> list[Path]:
    """The folders in which a restore looks: beside these files, and beside the user's kubeconfigs."""
    files = (*beside, *default_files(), Path.home() / ".kube" / "config")
    return list(dict.fromkeys(file.absolute().parent / FOLDER for file in files))


def encryption_keys(roots: Iterable[Path]) -> list[Key]:
    """The saved encryption keys of all clusters."""
    found: list[Key] = []
    for path in (path for root in roots for path in sorted(root.glob(f"*/{_KEY}-*"))):
        with contextlib.suppress(StartupError):
            found += encryption.keys_in(path)
    return list(dict.fromkeys(found))


def passwords(roots: Iterable[Path], destination: str, ca_id: str = "", *, report: Report) -> list[str]:
    """The saved passwords that may open a destination, the likeliest first.

    They are those of the cluster with this id, and then those of the clusters that have used the destination.
    """
    ranked = []
    for folder in (folder for root in roots for folder in root.glob("*/")):
        is_named = bool(ca_id) and folder.name.endswith(f"-{ca_id[:_ID_LENGTH]}")
        if is_named or destination in (text for _, text in _read(folder, _DESTINATION, report)):
            ranked += [(is_named, time, text) for time, text in _read(folder, _PASSWORD, report)]
    return list(dict.fromkeys(text for _, _, text in sorted(ranked, reverse=True)))


def _read(folder: Path, kind: str, report: Report) -> list[tuple[float, str]]:
    """The time and the text of each readable file of a kind."""
    files = []
    for path in folder.glob(f"{kind}-*"):
        try:
            with contextlib.suppress(OSError):
                files.append((path.stat().st_mtime, keys.decode_password_file(path.read_bytes(), str(path))))
        except UserError as error:
            # One such file must not stop a restore that another saved password can open.
            report(warning(f"{error}, so the file is skipped"))
    return [(time, text) for time, text in files if text]
