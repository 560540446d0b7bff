"""HAProxy's files on disk. Everything here blocks.

`haproxy.cfg` is the last configuration that HAProxy accepted. The files that it names are named after their contents
and never change, so replacing that one file switches from one whole configuration to the next.

A proxy that cannot write a new configuration goes on sending requests to old endpoints, whose addresses may pass to
another tenant. So the file `reserve` holds room for the next configuration, and is deleted when the disk is full.
"""

from __future__ import annotations

import errno
import hashlib
import os
import re
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from pathlib import Path

from kybern import atomic_file, pki
from kybern.key import Key
from node.kept_files import KeptFiles
from node.proxy.ingress.config.certificates import file_prefix
from node.proxy.ingress.config.compiler import CONFIG, JAIL, Files

DEFAULT_CERTIFICATE = "default.pem"
_PLAIN_PATH = re.compile(r"[\w./-]+", re.ASCII)
# The reserve has room for new certificates and maps, and for the trial and the final copy of a larger configuration.
_RESERVE_BYTES = 2**20
_RESERVE_CONFIGS = 3


@dataclass(frozen=True)
class Staged:
    """A configuration whose other files are on disk."""

    # The configuration, which names the other files by their paths in the compiler's output.
    compiled: str
    # The path on disk of each such file, by its name there.
    paths: Mapping[str, str]
    names: frozenset[str]
    folder: str

    @property
    def text(self) -> str:
        """The configuration for HAProxy."""
        return self.resolved(self.compiled)

    def resolved(self, text: str) -> str:
        """A configuration with the files' paths on disk. A user's expression or rewrite may only look like a path."""
        return self._mention().sub(lambda match: self.paths.get(match[1], match[0]), text)

    def paths_in_use(self) -> dict[str, str]:
        """The `paths` of the files that HAProxy reads."""
        return {name: self.paths[name] for name in set(self._mention().findall(self.compiled)) & self.paths.keys()}

    def _mention(self) -> re.Pattern[str]:
        return re.compile(rf"{re.escape(self.folder)}/([a-z0-9]+\.(?:map|list|lua|html))")


class ConfigDirectory:
    """The directory of one proxy."""

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()
        # A list of certificates has no way to quote a space. HAProxy runs in this directory, so /proc leads here too.
        self.path_in_config = str(self.path) if _PLAIN_PATH.fullmatch(str(self.path)) else "/proc/self/cwd"
        self._files = KeptFiles()
        self._reserve = self.path / "reserve"

    def prepare(self, now: datetime) -> None:
        """Make the directory, the workers' root, and the certificate for hosts without one."""
        self._make_directories()
        pair = pki.new_ca("Kybern Ingress: no certificate for this host", now)
        self._write(DEFAULT_CERTIFICATE, pair.cert_pem + pair.key_pem)

    def restore(self) -> None:
        """Write again what something else has changed or removed. HAProxy reads it only when it starts or reloads."""
        self._make_directories()
        self._with_room(self._files.restore)
        self._refill_reserve()

    def _write(self, name: str, data: bytes) -> None:
        self._with_room(lambda: self._files.write(self.path / name, data))

    def _with_room(self, write: Callable[[], object]) -> None:
        """Call `write`, and call it again with the reserve's room if the disk is full."""
        try:
            write()
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            self._reserve.unlink(missing_ok=True)
            write()

    def _refill_reserve(self) -> None:
        """On a full disk, the reserve takes what room there is. Random bytes keep their size on a compressing disk."""
        with suppress(OSError), self._reserve.open("ab", buffering=0) as file:
            size = _RESERVE_BYTES + _RESERVE_CONFIGS * (self.path / CONFIG).stat().st_size
            file.write(os.urandom(max(0, size - file.tell())))

    def _make_directories(self) -> None:
        atomic_file.make_directories(self.path, mode=0o700)
        atomic_file.make_directories(self.path / JAIL, mode=0o555)
        # A peer has one path, which HAProxy binds outside the jail and connects to inside. Only root's has a jail.
        with suppress(FileExistsError, PermissionError):
            (self.path / JAIL / JAIL).symlink_to(".")

    def stage(self, files: Files) -> Staged:
        """Write all files but the configuration itself."""
        names = {
            name: f"{hashlib.sha256(text.encode()).hexdigest()[:24]}-{name}"
            for name, text in files.texts.items()
            if name != CONFIG
        }
        contents = {**files.certificates, **{stored: files.texts[name] for name, stored in names.items()}}
        for name, text in contents.items():
            self._write(name, text.encode())
        paths = {name: f"{self.path_in_config}/{stored}" for name, stored in names.items()}
        return Staged(files.texts[CONFIG], paths, frozenset(contents), self.path_in_config)

    def trial(self, text: str) -> Path:
        """Write a configuration that is only to be checked."""
        path = self.path / "trial.cfg"
        self._with_room(lambda: path.write_text(text))
        return path

    def stage_trial_certificates(self, pems: Collection[str]) -> str:
        """Write certificates, and return a configuration that loads just these."""
        paths = [self.path / f"trial-{number}.pem" for number in range(len(pems))]
        for path, pem in zip(paths, pems, strict=True):
            path.touch(mode=0o600)
            self._with_room(partial(path.write_text, pem))
        binds = [
            f"  bind :{1 + number % 65535} ssl crt {self.path_in_config}/{path.name}\n"
            for number, path in enumerate(paths)
        ]
        return "".join(["frontend trial\n  timeout client 1s\n  bind :1\n", *binds])

    def current(self) -> str:
        """The last good configuration; empty if there is none."""
        return self._read(self.path / CONFIG)

    def commit(self, text: str) -> None:
        """Make a configuration the one that HAProxy loads."""
        self._write(CONFIG, text.encode())

    def prune(self, staged: Staged) -> None:
        """Remove the files of all other configurations."""
        keep = staged.names | {DEFAULT_CERTIFICATE}

        def is_obsolete(path: Path) -> bool:
            return path.suffix in (".pem", ".map", ".list", ".lua", ".html", ".new") and path.name not in keep

        self._files.forget(is_obsolete)
        for path in filter(is_obsolete, self.path.iterdir()):
            path.unlink(missing_ok=True)
        self._refill_reserve()

    def served_certificates(self, secrets: Collection[Key]) -> dict[Key, str]:
        """The certificates that the last good configuration has from these Secrets."""
        paths = {path.name[:16]: path for path in self.path.glob("*.pem")} if secrets else {}
        return {key: self._read(paths[file_prefix(key)]) for key in secrets if file_prefix(key) in paths}

    def saved_table(self, name: str) -> str:
        """The last table of that name that was read; empty if there is none."""
        return self._read(self.path / f"{name}.json")

    def save_table(self, name: str, text: str) -> None:
        """Keep a table for a start without it."""
        self._write(f"{name}.json", text.encode())

    @staticmethod
    def _read(path: Path) -> str:
        try:
            return path.read_text(errors="replace")
        except FileNotFoundError:
            return ""
