"""Provides the wheel that machines install: that of the running program, or one that is built from a source.

`kybern cluster up` sends `own_wheel` to new machines. `kybern cluster upgrade` and `kybern upgrade` call `build` for
the source that the user names.

pipx and uv keep neither the wheel nor the checkout that they installed from, and a git branch moves on. So the wheel is
put together again from the installed files, which their RECORD lists.
"""

from __future__ import annotations

import base64
import csv
import hashlib
import io
import subprocess
import sys
import tempfile
import zipfile
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path, PurePosixPath

import kybern
from kybern.errors import UserError
from kybern.version import BUILD_FILE

_PACKAGE = Path(kybern.__file__).resolve().parent
# The entries of a .dist-info folder that come from the wheel. The installer has added all others.
_METADATA = ("METADATA", "WHEEL", "entry_points.txt", "licenses")


@dataclass(frozen=True, slots=True)
class Wheel:
    """A wheel's file name and content."""

    name: str
    data: bytes

    @property
    def version(self) -> str:
        """The version of Kybern in the wheel, including the build stamp."""
        with zipfile.ZipFile(io.BytesIO(self.data)) as archive:
            stamp, release = f"kybern/{BUILD_FILE}", self.name.split("-")[1]
            return f"{release}+{archive.read(stamp).decode().strip()}" if stamp in archive.namelist() else release

    def upgrade_notes(self) -> bytes:
        """Return the file of upgrade notes that the wheel's build has made from the changelog."""
        with zipfile.ZipFile(io.BytesIO(self.data)) as archive:
            names = (name for name in archive.namelist() if name.endswith("/share/kybern/upgrade-notes.yaml"))
            return next(map(archive.read, names), b"")

    def replacing_module(self) -> str:
        """Return the module that installs the wheel over another version. Legacy (0.6.0): it has no package `cli`."""
        with zipfile.ZipFile(io.BytesIO(self.data)) as archive:
            return "cli.replacing" if "cli/replacing.py" in archive.namelist() else "kybern.cli.replacing"

    def installer(self) -> bytes:
        """Return the copy of `deploy/install.sh` that the wheel contains."""
        with zipfile.ZipFile(io.BytesIO(self.data)) as archive:
            return archive.read("kybern/share/install.sh")


def own_wheel() -> Wheel:
    """Return a wheel of exactly the running version, repacked from the installation or built from the checkout.

    Raises:
        UserError: when its files are incomplete, or its checkout cannot be built.
    """
    if not (_PACKAGE / BUILD_FILE).exists():
        return build(str(_PACKAGE.parent))
    for distribution in metadata.distributions(name="kybern", path=[str(_PACKAGE.parent)]):
        return repack(distribution)
    raise UserError(f"{_PACKAGE} was not installed from a wheel", "install Kybern with pipx, uv or pip")


def build(source: str) -> Wheel:
    """Build a wheel from a checkout or a git URL, or read the wheel if `source` is a wheel file.

    Raises:
        UserError: when the source cannot be built, or is not a wheel of Kybern.
    """
    if source.endswith(".whl") and (wheel := Path(source)).is_file():
        if not wheel.name.startswith("kybern-") or not zipfile.is_zipfile(wheel):
            raise UserError(f"{source} is not a wheel of Kybern")
        return Wheel(wheel.name, wheel.read_bytes())
    # pip takes a bare word for a package on PyPI, even if a folder has that name, and would run that package's code. So
    # a local path is made absolute, and any other bare word is refused.
    if Path(source).exists():
        source = str(Path(source).absolute())
    elif "/" not in source and "==" not in source:
        raise UserError(f"there is no file or folder {source}", "name a release's wheel, a checkout or a git URL")
    command = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "wheel", "--no-deps"]
    with tempfile.TemporaryDirectory(prefix="kybern-wheel-") as folder:
        result = subprocess.run([*command, "--wheel-dir", folder, source], capture_output=True, text=True, check=False)
        wheels = list(Path(folder).glob("kybern-*.whl"))
        if result.returncode != 0 or len(wheels) != 1:
            raise UserError(f"{source} cannot be built: {' '.join(result.stderr.split()[-40:])}")
        return Wheel(wheels[0].name, wheels[0].read_bytes())


def repack(distribution: metadata.Distribution) -> Wheel:
    """Rebuild a wheel from an installed distribution. The result is reproducible, so machines install it only once.

    Raises:
        UserError: when one of its files is missing.
    """
    stem = f"kybern-{distribution.version}"
    files = {}
    # RECORD is read directly, because `distribution.files` silently leaves out missing files.
    for path, *_ in csv.reader((distribution.read_text("RECORD") or "").splitlines()):
        if name := _name_in_wheel(PurePosixPath(path), stem):
            try:
                files[name] = Path(str(distribution.locate_file(path))).read_bytes()
            except OSError as error:
                raise UserError(f"Kybern's file {error.filename}: {error.strerror}", "install it again") from error
    record = io.StringIO()
    rows = [(name, f"sha256={_digest(data)}", len(data)) for name, data in sorted(files.items())]
    csv.writer(record, lineterminator="\n").writerows([*rows, (f"{stem}.dist-info/RECORD", "", "")])
    wheel = io.BytesIO()
    with zipfile.ZipFile(wheel, "w") as archive:
        for name, data in [*sorted(files.items()), (f"{stem}.dist-info/RECORD", record.getvalue().encode())]:
            entry = zipfile.ZipInfo(name)
            entry.external_attr = 0o100644 << 16
            archive.writestr(entry, data, zipfile.ZIP_DEFLATED)
    return Wheel(f"{stem}-py3-none-any.whl", wheel.getvalue())


def _name_in_wheel(path: PurePosixPath, stem: str) -> str:
    """Return an installed file's path in the wheel, or an empty string for scripts, bytecode and installer files."""
    first, *rest = path.parts
    if "__pycache__" in rest or (first.endswith(".dist-info") and rest[0] not in _METADATA):
        return ""
    if first != "..":
        return str(path)
    below_prefix = [part for part in rest if part != ".."]
    return "/".join([f"{stem}.data/data", *below_prefix]) if below_prefix[0] == "share" else ""


def _digest(data: bytes) -> str:
    """Return a file's SHA-256 in the encoding of a wheel's RECORD."""
    return base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
