"""Installs another version on this host and restarts the daemons; rolls back if they do not serve.

It uses only the standard library and `kybern.version`, since it runs from the new version's wheel, with the old one
still installed:

    PYTHONPATH=kybern-X.whl /opt/kybern/bin/python -m cli.replacing kybern-X.whl
"""

from __future__ import annotations

import ctypes
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Sequence
from pathlib import Path

from kybern.version import PREVIOUS_COMMIT, PREVIOUS_RELEASE, is_too_old

ETC = Path("/etc/kybern")
UNITS = Path("/etc/systemd/system")
_LINKS = Path("/usr/local/bin")
# In dependency order.
KINDS = ("store", "master", "node")
_RESTART_TIMEOUT = 180.0
# A subfolder of the saved version, which is there only while that is whole; `install.sh` uses the same name.
_SETTINGS = "settings"
_AT_FDCWD = -100
_RENAME_EXCHANGE = 2


class UpgradeError(Exception):
    """The new version is not installed, or does not serve."""


def replace(wheel: Path, prefix: Path) -> None:
    """Install a wheel over what is in `prefix`, and restart this host's daemons.

    Raises:
        UpgradeError: when that does not work, after rolling back.
    """
    if not (prefix / "pyvenv.cfg").exists():
        # A rollback replaces the whole prefix.
        raise UpgradeError(f"{prefix} is not a virtual environment of Kybern's own; install with deploy/install.sh")
    refuse_jump(prefix)
    print("installing the new version", flush=True)
    try:
        discard_outdated(prefix)
        previous = save_previous(prefix)
    except OSError as error:
        raise UpgradeError(f"cannot save a copy of {prefix}, so it is unchanged: {_describe_error(error)}") from error
    try:
        _install(wheel, prefix)
        for line in older_libraries(previous, prefix):
            print(line, flush=True)
        restart(prefix)
    except (UpgradeError, OSError, subprocess.CalledProcessError) as error:
        print(f"restoring the old version: {_describe_error(error)}", file=sys.stderr, flush=True)
        _roll_back(previous, prefix)
        restart(prefix)
        raise UpgradeError(f"the old version is running again; {_describe_error(error)}") from error
    # pip syncs nothing: a power cut must not find the new version unwritten and the old one gone.
    _sync(prefix)
    _discard(previous)


def refuse_jump(prefix: Path) -> None:
    """Raise UpgradeError if the installed version is too old to upgrade from. `install.sh` calls this too."""
    for path in prefix.glob("lib/python*/site-packages/kybern-*.dist-info"):
        if is_too_old(installed := path.stem.partition("-")[2]):
            raise UpgradeError(
                f"nothing was changed, because this version cannot upgrade from {installed}. "
                f"First upgrade every machine to {PREVIOUS_RELEASE} in the same way; it is the commit {PREVIOUS_COMMIT}"
            )


def older_libraries(previous: Path, prefix: Path) -> list[str]:
    """A note for each library that has an earlier version than before, which may have undone a security fix."""

    def versions(environment: Path) -> dict[str, str]:
        packages = environment / f"lib/python3.{sys.version_info.minor}/site-packages"
        names = (path.stem.partition("-") for path in packages.glob("*.dist-info"))
        return {name.lower(): version for name, _, version in names if name != "kybern"}

    def numbers(version: str) -> list[int]:
        return [int(number) for number in re.findall(r"\d+", version)]

    before = versions(previous)
    return [
        f"note: the library {name} is downgraded from {before[name]} to {version}, which this version of Kybern pins"
        for name, version in sorted(versions(prefix).items())
        if numbers(version) < numbers(before.get(name, ""))
    ]


def discard_outdated(prefix: Path) -> None:
    """Delete a saved version that the daemons have left behind, as after `install.sh` and a reboot.

    A rollback would go back by two versions, to one that may not read the data. `install.sh` calls this too.
    """
    previous = prefix.with_name(f"{prefix.name}.previous")
    kinds = [kind for kind in KINDS if (ETC / f"{kind}.yaml").exists()]
    if not kinds or not (previous / _SETTINGS).is_dir():
        return
    # With the same version in both, an installation was interrupted, and only the saved one is known to be whole.
    if (installed := _version(prefix)) in ("", _version(previous)):
        return
    if not any(_problem(prefix, kind, installed) for kind in kinds):
        _discard(previous)


def _version(prefix: Path) -> str:
    """The version in an environment; empty if it does not say."""
    command = [f"{prefix}/bin/python", f"{prefix}/bin/kybern", "--version"]
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.rpartition(" ")[2].strip()
    except (OSError, subprocess.CalledProcessError):
        return ""


def _discard(previous: Path) -> None:
    """Delete a saved version. The first step marks it as incomplete."""
    (previous / _SETTINGS).rename(previous / f"{_SETTINGS}.new")
    shutil.rmtree(previous)


def save_previous(prefix: Path) -> Path:
    """Save the installed version with its settings and units, since it may not start with newer ones.

    If `install.sh` has already installed the new version, it has also saved the old one, with only those
    settings that it has changed.
    """
    previous = prefix.with_name(f"{prefix.name}.previous")
    if not (previous / _SETTINGS).is_dir():
        # An interrupted rollback may have left either.
        for leftover in (previous, prefix / _SETTINGS):
            shutil.rmtree(leftover, ignore_errors=True)
        # Hard links are enough: pip replaces files instead of rewriting them.
        shutil.copytree(prefix, previous, symlinks=True, copy_function=os.link)
        # Renamed only when complete.
        staging = previous / f"{_SETTINGS}.new"
        staging.mkdir()
        # Not the folders of `systemctl edit`, nor the links of `systemctl mask`: an upgrade leaves those alone.
        for path in filter(Path.is_file, (*ETC.glob("*.yaml"), *UNITS.glob("kybern-*"))):
            shutil.copy2(path, staging)
        _sync(prefix)
        staging.rename(previous / _SETTINGS)
    for path in ETC.glob("*.yaml"):
        if path.is_file() and not (saved := previous / _SETTINGS / path.name).exists():
            shutil.copy2(path, previous / path.name)
            _sync(prefix)
            (previous / path.name).rename(saved)
    return previous


def _roll_back(previous: Path, prefix: Path) -> None:
    """A machine that shuts down fails the upgrade too, so this may well be cut short."""
    _keep_encryption(previous)
    for path in (previous / _SETTINGS).iterdir():
        target = (ETC if path.suffix == ".yaml" else UNITS) / path.name
        # Most have not changed, and writing a file in place may tear it.
        if not target.exists() or target.read_bytes() != path.read_bytes():
            shutil.copy2(path, target)
    _sync(prefix)
    _exchange(previous, prefix)
    _sync(prefix)
    shutil.rmtree(prefix / _SETTINGS)
    shutil.rmtree(previous)
    done = subprocess.run(["systemctl", "daemon-reload"], check=False, capture_output=True, text=True)
    if done.returncode != 0:
        # The old version must be started all the same.
        problem = f"systemd keeps the new version's units until `systemctl daemon-reload` works: {done.stderr.strip()}"
        print(f"note: {problem}", file=sys.stderr)


def _keep_encryption(previous: Path) -> None:
    """Legacy (0.6.0): name the new master's key in the saved `master.yaml`, since Secrets may need it by now."""
    saved, present = previous / _SETTINGS / "master.yaml", ETC / "master.yaml"
    # A version that cannot decrypt would refuse the field.
    if not (saved.exists() and present.exists() and any(previous.glob("lib/*/*/kybern/config/encryption.py"))):
        return
    field, text = re.compile(rb"(?m)^encryption:.*\n?"), saved.read_bytes()
    if (named := field.search(present.read_bytes())) and named[0] not in text:
        staged = Path(shutil.copy2(saved, previous / saved.name))
        # No line can be added to JSON. The new master has turned such a file into YAML with the same settings.
        is_json = re.search(rb"(?m)^\{", text)
        staged.write_bytes(present.read_bytes() if is_json else field.sub(b"", text).rstrip() + b"\n" + named[0])
        _sync(previous)
        staged.rename(saved)


def _sync(prefix: Path) -> None:
    """Write out the file systems that an upgrade changes. A sync of all would wait for any volume that hangs."""
    for folder in filter(Path.is_dir, (prefix.parent, ETC, UNITS, _LINKS)):
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # Its error may be about any other program's file.
            ctypes.CDLL(None).syncfs(descriptor)
        finally:
            os.close(descriptor)


def _exchange(one: Path, other: Path) -> None:
    """Swap two folders: in one step, unless the file system cannot do that."""
    if ctypes.CDLL(None).renameat2(_AT_FDCWD, bytes(one), _AT_FDCWD, bytes(other), _RENAME_EXCHANGE):
        aside = other.rename(other.with_name(f"{other.name}.{os.getpid()}"))
        one.rename(other)
        aside.rename(one)


def restart(prefix: Path) -> None:
    """Restart the daemons one after the other, and wait until each serves.

    Raises:
        UpgradeError: when one does not.
    """
    for kind in KINDS:
        if not (ETC / f"{kind}.yaml").exists():
            continue
        print(f"restarting kybern-{kind}", flush=True)
        deadline = time.monotonic() + _RESTART_TIMEOUT
        command = ["systemctl", "restart", f"kybern-{kind}"]
        try:
            subprocess.run(command, check=True, capture_output=True, text=True, timeout=_RESTART_TIMEOUT)
        except subprocess.TimeoutExpired as error:
            raise UpgradeError(f"kybern-{kind} is not ready after {_RESTART_TIMEOUT:.0f} s") from error
        while problem := _problem(prefix, kind):
            if time.monotonic() > deadline:
                raise UpgradeError(f"kybern-{kind} does not serve: {problem}")
            time.sleep(1)


def own_name(kind: str) -> str:
    """The name in a daemon's configuration: only its top-level fields are not indented."""
    lines = (ETC / f"{kind}.yaml").read_text(encoding="utf-8-sig").splitlines()
    return next(line.removeprefix("name:").strip().strip("'\"") for line in lines if line.startswith("name:"))


def _problem(prefix: Path, kind: str, version: str = "") -> str:
    """Why this host's daemon of a kind does not serve, or not with the given `version`; empty when it does."""
    # With a kubeconfig, the command would not list the daemons.
    command, variables = [f"{prefix}/bin/kybern", "status", "-o", "json"], {**os.environ, "KUBECONFIG": ""}
    result = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
    try:
        rows = json.loads(result.stdout)["daemons"]
    except (ValueError, KeyError):
        return result.stderr.strip() or "`kybern status` says nothing"
    local_rows = [row for row in rows if (row["kind"], row["name"]) == (kind, own_name(kind))]
    if not local_rows:
        return "the cluster does not know it"
    if version and local_rows[0].get("version") != version:
        return "it runs another version"
    return "" if local_rows[0]["state"] == "Serving" else local_rows[0]["detail"] or local_rows[0]["state"]


def _install(wheel: Path, prefix: Path) -> None:
    pip = [str(prefix / "bin" / "python"), "-m", "pip", "--quiet", "--disable-pip-version-check", "install"]
    kybern = str(prefix / "bin" / "kybern")
    # A checkout changes without a new version number, so packages are told apart by the digest that pip records.
    digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
    with tempfile.TemporaryDirectory() as scratch, zipfile.ZipFile(wheel) as package:
        # The same library versions as on a machine that is installed from scratch.
        pip += ["--constraint", package.extract("kybern/share/constraints.txt", scratch)]
        for options in (["--upgrade"], ["--force-reinstall", "--no-deps"]):
            records = prefix.glob("lib/python*/site-packages/kybern-*.dist-info/direct_url.json")
            if not any(digest in record.read_text() for record in records):
                _run(*pip, *options, f"{wheel.as_uri()}#sha256={digest}")
    _run(kybern, "install", *(["--node"] if (ETC / "node.yaml").exists() else []))


def _run(*command: str) -> None:
    # With a stricter umask, only root could run `kybern` afterwards.
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, umask=0o022)


def _describe_error(error: Exception) -> str:
    if isinstance(error, subprocess.CalledProcessError):
        # Kybern prints its progress before its error. What pip fails to restore, our own rollback restores.
        printed = re.split(r"(?m)^(?=kybern: )", error.stderr or "")[-1]
        return " ".join(re.sub(r"ERROR: Failed to restore .*", "", printed).split()[-40:]) or str(error)
    if isinstance(error, shutil.Error) and isinstance(failures := error.args[0], list):
        # `copytree` lists the source, the target and the reason for each of thousands of files.
        return str(failures[0][2])
    return str(error)


def main(arguments: Sequence[str]) -> int:
    """The command."""
    # It points into the wheel, but the commands run below must use the installed version.
    os.environ.pop("PYTHONPATH", None)
    try:
        replace(Path(arguments[0]).absolute(), Path(sys.prefix))
    except (UpgradeError, OSError) as error:
        print(f"kybern upgrade: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
