"""Debian's kernels for emulated machines. Each is downloaded once, and unpacked below .kybern/kernels.

    python -m tests.vm.kernels SUITE [ARCHITECTURE]     prints the kernel's folder

Delete a kernel's folder to get the suite's newest kernel.
"""

from __future__ import annotations

import argparse
import fcntl
import re
import subprocess
import tempfile
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from lab.paths import kybern_home
from tests.debian_packages import apt_options

DEBIAN_12 = "bookworm"
DEBIAN_13 = "trixie"
BACKPORTS = "trixie-backports"
SUITES = (DEBIAN_12, DEBIAN_13, BACKPORTS)
# Newer kernels have their image and their modules in packages of their own.
_KERNEL_PACKAGE = re.compile(r"^linux-(?:image|binary|modules|base)-\d\S+", re.MULTILINE)


@dataclass(frozen=True)
class Kernel:
    """An unpacked kernel. Its modules are not compressed, and `depmod` has indexed them."""

    folder: Path

    @property
    def image(self) -> Path:
        """The file for QEMU's `-kernel`."""
        return self.folder / "vmlinuz"

    @property
    def modules(self) -> Path:
        """The folder that a machine needs as /usr/lib/modules."""
        return self.folder / "modules"

    @property
    def release(self) -> str:
        """What `uname -r` prints."""
        return next(self.modules.iterdir()).name

    def module_files(self, names: Iterable[str]) -> list[Path]:
        """The files of these modules and of their dependencies, in the order for `insmod`.

        A built-in module has no file. Raises KeyError for a module that the kernel lacks.
        """
        folder = self.modules / self.release
        files: dict[str, list[str]] = {Path(path).stem: [] for path in (folder / "modules.builtin").read_text().split()}
        for line in (folder / "modules.dep").read_text().splitlines():
            path, dependencies = line.split(":")
            files[Path(path).stem] = [*reversed(dependencies.split()), path]
        return list(dict.fromkeys(folder / path for name in names for path in files[name]))


def fetch(suite: str = DEBIAN_13, architecture: str = "amd64") -> Kernel:
    """The suite's kernel for virtual machines. Raises CalledProcessError if it cannot be downloaded."""
    folder = kybern_home() / "kernels" / f"{suite}-{architecture}"
    folder.parent.mkdir(parents=True, exist_ok=True)
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not folder.exists():
            with tempfile.TemporaryDirectory(dir=folder.parent) as work:
                _unpack(_download(suite, architecture, Path(work)), Path(work)).folder.rename(folder)
    return Kernel(folder)


def _run(*words: str | Path, cwd: Path | None = None) -> str:
    return subprocess.run(words, cwd=cwd, check=True, stdout=subprocess.PIPE, text=True).stdout


def _download(suite: str, architecture: str, work: Path) -> list[Path]:
    options = apt_options(suite, architecture, work)
    dependencies = _run("apt-cache", *options, "depends", "--recurse", "-i", f"linux-image-cloud-{architecture}")
    _run("apt-get", *options, "-qq", "download", *_KERNEL_PACKAGE.findall(dependencies), cwd=work)
    return sorted(work.glob("*.deb"))


def _unpack(packages: list[Path], work: Path) -> Kernel:
    root, kernel = work / "root", Kernel(work / "kernel")
    for package in packages:
        _run("dpkg-deb", "--extract", package, root)
    modules = next(root.glob("**/lib/modules"))
    # Decompressing here, once, is much faster than at each boot of an emulated machine.
    _run("find", modules, "-name", "*.ko.xz", "-exec", "unxz", "{}", "+")
    _run("depmod", "--basedir", modules.parent.parent, next(modules.iterdir()).name)
    kernel.folder.mkdir()
    next(path for path in root.glob("**/vmlinuz*") if not path.is_symlink()).rename(kernel.image)
    modules.rename(kernel.modules)
    return kernel


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Download one of Debian's kernels, and print its folder.")
    parser.add_argument("suite", choices=SUITES)
    parser.add_argument("architecture", nargs="?", default="amd64")
    arguments = parser.parse_args()
    print(fetch(arguments.suite, arguments.architecture).folder)
