"""Runs a command with the programs of another Debian suite first on its PATH.

    python -m tests.debian_programs trixie haproxy,nftables pytest tests/lab/network

The packages and their libraries are downloaded once, and unpacked below .kybern/programs. Nothing is installed, and no
root is needed. Delete the folder there to get the suite's newest packages.
"""

from __future__ import annotations

import argparse
import fcntl
import os
import shutil
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from lab.paths import kybern_home
from tests.debian_packages import apt_options

_PROGRAM_FOLDERS = ("usr/bin", "usr/sbin")


def fetch(suite: str, packages: Sequence[str]) -> Path:
    """The folder whose `bin` has the programs of these packages. Raises CalledProcessError."""
    folder = kybern_home().absolute() / "programs" / "+".join([suite, *sorted(packages)])
    folder.parent.mkdir(parents=True, exist_ok=True)
    with Path(f"{folder}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        # It is written last, so a folder without it is incomplete.
        if not (folder / "versions").exists():
            shutil.rmtree(folder, ignore_errors=True)
            with tempfile.TemporaryDirectory(dir=folder.parent) as work:
                _unpack(_download(suite, packages, Path(work)), packages, folder)
    return folder


def _run(*words: str | Path) -> str:
    return subprocess.run(words, check=True, stdout=subprocess.PIPE, text=True).stdout


def _download(suite: str, packages: Sequence[str], work: Path) -> dict[str, Path]:
    """The files of the packages and of all that they depend on, by name."""
    options = apt_options(suite, _run("dpkg", "--print-architecture").strip(), work)
    _run("apt-get", *options, "-qq", "install", "--download-only", "--no-install-recommends", "patchelf", *packages)
    return {file.name.partition("_")[0]: file for file in work.glob("archives/*.deb")}


def _unpack(files: dict[str, Path], packages: Sequence[str], folder: Path) -> None:
    (folder / "bin").mkdir(parents=True)
    for file in files.values():
        _run("dpkg-deb", "--extract", file, folder)
    for package in packages:
        for line in _run("dpkg-deb", "--contents", files[package]).splitlines():
            path = Path(line.split()[5])
            if str(path.parent) in _PROGRAM_FOLDERS:
                _use_own_libraries(folder / path, folder)
                # The alternatives of a real installation choose these.
                for name in {path.name, path.name.replace("tables-nft", "tables")}:
                    if not (link := folder / "bin" / name).is_symlink():
                        link.symlink_to(folder / path)
    versions = (_run("dpkg-deb", "--show", files[package]) for package in packages)
    (folder / "versions").write_text("".join(versions))


def _use_own_libraries(program: Path, folder: Path) -> None:
    """Give a program the suite's loader and libraries, since this machine's C library may be too old for it.

    A script that calls the loader would not do: HAProxy and containerd's shim execute themselves again.
    """
    if program.is_symlink() or not program.read_bytes().startswith(b"\x7fELF"):
        return
    loader = next(folder.glob("usr/lib/*-linux-gnu/ld-linux-*.so.?"))
    patchelf = (loader, "--library-path", loader.parent, folder / "usr/bin/patchelf")
    needed = subprocess.run([*patchelf, "--print-needed", program], capture_output=True, text=True, check=False).stdout
    missing = subprocess.run(["ldd", program], capture_output=True, text=True, check=False)
    # patchelf breaks some Go programs, such as containerd. They need only the C library, and this machine's will do.
    if set(needed.split()) <= {"libc.so.6"} and "not found" not in missing.stdout + missing.stderr:
        return
    _run(*patchelf, "--set-interpreter", loader, program)
    _run(*patchelf, "--force-rpath", "--set-rpath", loader.parent, program)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("suite")
    parser.add_argument("packages", help="their names, with commas")
    parser.add_argument("command", nargs=argparse.REMAINDER)
    arguments = parser.parse_args()
    if not arguments.command:
        parser.error("name a command")
    folder = fetch(arguments.suite, arguments.packages.split(","))
    print((folder / "versions").read_text(), end="", flush=True)
    os.environ["PATH"] = f"{folder / 'bin'}{os.pathsep}{os.environ['PATH']}"
    # iptables would otherwise load this machine's extensions.
    if extensions := next(folder.glob("usr/lib/*/xtables"), None):
        os.environ["XTABLES_LIBDIR"] = str(extensions)
    os.execvp(arguments.command[0], arguments.command)


if __name__ == "__main__":
    main()
