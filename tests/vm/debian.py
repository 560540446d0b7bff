"""Builds the file system of an emulated machine: Debian's packages and kernel, and Kybern from this checkout.

An emulated processor is 10 to 20 times slower, so the installation runs here, in a chroot. Its result is kept below
.kybern/vm/systems. Delete a system's folder to get Debian's newest packages.
"""

from __future__ import annotations

import contextlib
import fcntl
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from kybern.host.installer import every_package
from kybern.host.restic import ensure_restic
from lab.paths import kybern_home
from tests.lab.machines import earlier, packages
from tests.lab.machines.hosts import PATH, ROOT
from tests.vm import kernels, qemu

# What a minimal server has, and what the installer adds for a node.
PACKAGES = (
    *("systemd-sysv", "dbus", "udev", "kmod", "procps", "python3-venv", "openssh-server", "sudo", "ufw"),
    *("libpam-systemd", "ca-certificates"),
    *every_package(),
)
# The machines reach no package index, so pip finds its packages in this folder.
WHEELS = "var/cache/wheels"
_DEBS = "var/cache/debs"
INSTALL = f"/{WHEELS}/install.sh --node /{WHEELS}/kybern-*.whl"
_WITHOUT_DOCS = tuple(f"--dpkgopt=path-exclude=/usr/share/{name}/*" for name in ("doc", "locale", "man"))
# mmdebstrap ignores this machine's configuration of apt. These say how its mirror is reached, which may be a snapshot.
_MIRROR_SETTINGS = ("Acquire::http::Proxy", "Acquire::Check-Valid-Until")
# pip takes only the wheels for the named versions of glibc. Each further one makes its search slower.
_WHEEL_PLATFORMS = ("manylinux2014", "manylinux_2_28")
_PIP = (sys.executable, "-m", "pip", "-qq", "--disable-pip-version-check")
_MOUNT_ROOT = """mount -t devtmpfs dev /dev
mount -t ext4 /dev/vda /root
mount --move /dev /root/dev
umount /proc
exec switch_root /root /sbin/init
"""
# The installer does this when it has installed HAProxy.
_DISABLE_HAPROXY = "systemctl --quiet disable haproxy.service"


def run(*words: str | Path) -> None:
    """Run a program of this machine, which must succeed."""
    subprocess.run(words, stdin=subprocess.DEVNULL, check=True)


@dataclass(frozen=True)
class System:
    """A machine's file system, in the folder `root` of this machine."""

    root: Path
    suite: str

    def __call__(self, script: str) -> None:
        """Run a shell script in a chroot without a network. It must succeed."""
        variables = (f"PATH={PATH}", "HOME=/root", "LANG=C.UTF-8", "DEBIAN_FRONTEND=noninteractive")
        namespaces = ("--mount", "--net", "--uts", "--pid", "--kill-child", "--mount-proc")
        run("env", "-i", *variables, "unshare", *namespaces, f"--root={self.root}", "bash", "-ec", script)

    def was_made_of(self, names: Sequence[str]) -> bool:
        """Whether `bootstrap` has finished with these packages."""
        record = self.root / "packages"
        return record.exists() and record.read_text() == ",".join(names)

    def bootstrap(self, names: Sequence[str], *, then: str, with_docs: bool = False) -> None:
        """Make a minimal system with these packages and run the script `then` in it, unless that has been done."""
        if self.was_made_of(names):
            return
        listed = ",".join(names)
        run("rm", "-rf", "--one-file-system", self.root)
        options = ["--quiet", "--mode=root", "--variant=apt", "--dpkgopt=force-unsafe-io"]
        options += () if with_docs else _WITHOUT_DOCS
        settings = subprocess.check_output(["apt-config", "dump", "--no-empty", *_MIRROR_SETTINGS], text=True)
        options += [f"--aptopt={setting}" for setting in settings.splitlines()]
        run("mmdebstrap", *options, f"--include={listed}", self.suite, self.root)
        self(then)
        (self.root / "packages").write_text(listed)

    def write(self, path: str, text: str) -> None:
        """Replace a file. `path` is relative to the root."""
        file = self.root / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.unlink(missing_ok=True)
        file.write_text(text)

    def download_packages(self, *names: str) -> None:
        """Put Debian packages and their missing dependencies into apt's cache."""
        settings = (
            f"Dir={self.root}",
            f"Dir::State::status={self.root}/var/lib/dpkg/status",
            "APT::Sandbox::User=root",
        )
        apt = ("apt-get", "-qq", *(f"--option={setting}" for setting in settings))
        run(*apt, "update")
        run(*apt, "install", "--download-only", "--reinstall", "--no-install-recommends", *names)

    def install_packages(self, *names: str) -> None:
        """Install further Debian packages."""
        self.download_packages(*names)
        self.write("usr/sbin/policy-rc.d", "#!/bin/sh\nexit 101\n")
        self(f"""chmod +x /usr/sbin/policy-rc.d
            apt-get -qq -o Dpkg::Use-Pty=0 install --no-install-recommends {" ".join(names)} >/dev/null
            rm /usr/sbin/policy-rc.d""")

    def offer_only(self, *names: str) -> None:
        """Replace apt's sources with a folder that has these packages and their missing dependencies."""
        self.download_packages(*names)
        self.write("etc/apt/sources.list", f"deb [trusted=yes] file:/{_DEBS} ./\n")
        self(f"""mkdir /{_DEBS}; cd /{_DEBS}; rm -rf /var/lib/apt/lists/*
            for deb in /var/cache/apt/archives/*.deb; do
                name=$(dpkg-deb --field $deb Package).deb; mv $deb $name; dpkg-deb --field $name
                printf 'Filename: ./%s\\nSize: %s\\nSHA256: %.64s\\n\\n' $name $(stat -c %s $name) "$(sha256sum $name)"
            done >Packages""")

    def download_wheels(self, *requirements: str | Path) -> None:
        """Put Python packages and their dependencies into WHEELS."""
        version = (self.root / "usr/bin/python3").readlink().name.removeprefix("python")
        options = [f"--platform={name}_x86_64" for name in _WHEEL_PLATFORMS]
        options += [f"--python-version={version}", "--only-binary=:all:", f"--dest={self.root / WHEELS}"]
        run(*_PIP, "download", *self._pip_options(), *options, *requirements)

    def add_installer(self) -> None:
        """Put this checkout's wheel, its libraries and install.sh into WHEELS."""
        wheels = self.root / WHEELS
        self.write("etc/pip.conf", f"[global]\nno-index = yes\nfind-links = /{WHEELS}\ncompile = no\n")
        wheels.mkdir(exist_ok=True)
        for old in wheels.glob("kybern-*.whl"):
            old.unlink()
        # pysyncobj is published only as source, which pip does not download for another version of Python.
        run(*_PIP, "wheel", "--use-pep517", *self._pip_options(), f"--wheel-dir={wheels}", "pysyncobj")
        with tempfile.TemporaryDirectory() as scratch:
            self.download_wheels(packages.build(packages.checkout(Path(scratch))))
        shutil.copy(ROOT / "deploy/install.sh", wheels)

    def offer_release(self, commit: str) -> None:
        """Replace Kybern's wheel and install.sh in WHEELS with those of an earlier commit."""
        wheels = self.root / WHEELS
        for old in wheels.glob("kybern-*.whl"):
            old.unlink()
        with tempfile.TemporaryDirectory() as scratch:
            shutil.copy(earlier.wheel(commit, Path(scratch)), wheels)
            shutil.copy(Path(scratch, "deploy/install.sh"), wheels)

    def compile_python(self, *modules: str) -> None:
        """Compile these modules and what they import, or else all of Kybern and its libraries. pip does not."""
        arguments = f"-c 'import {', '.join(modules)}'" if modules else "-m compileall -q /opt/kybern/lib"
        self(f"/opt/kybern/bin/python {arguments}")

    def write_disk(self, disk: Path, initrd: Path) -> None:
        """Add the suite's kernel. Then write the disk's image, and the initial file system that boots from it."""
        kernel = kernels.fetch(self.suite)
        run("cp", "--archive", "--link", "--force", kernel.modules, self.root / "usr/lib")
        shutil.copy(kernel.image, self.root / f"boot/vmlinuz-{kernel.release}")
        modules = kernel.module_files(("virtio_pci", "virtio_blk", "ext4"))
        qemu.write_initrd(initrd, modules, _MOUNT_ROOT)
        disk.unlink(missing_ok=True)
        run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0", "-d", self.root, disk, "16G")

    def _pip_options(self) -> list[str]:
        return [f"--constraint={ROOT}/constraints.txt", f"--find-links={self.root / WHEELS}"]


@contextlib.contextmanager
def installed(suite: str) -> Iterator[System]:
    """A temporary x86-64 system on which `install.sh --node` has run. Its files below /usr and /opt are hard links."""
    kept = _kept(suite)
    kept.root.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=kept.root.parent) as copy:
        with kept.root.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            _bootstrap(kept)
            kept.add_installer()
            shutil.copy(ensure_restic(Path(sys.prefix, "bin")), kept.root / "usr/local/bin")
            kept(INSTALL)
            for entry in kept.root.iterdir():
                run("cp", "--archive", *(["--link"] if entry.name in ("usr", "opt") else []), entry, copy)
        Path(copy).chmod(0o755)
        yield System(Path(copy), suite)


def write_bytecode(suite: str, wheel: Path, archive: Path) -> None:
    """Compile a wheel with the Python of a system that was `installed`. The tar file is for /opt/kybern/lib/*/*."""
    system = _kept(suite)
    with tempfile.TemporaryDirectory(dir=system.root / "tmp") as folder:
        shutil.unpack_archive(wheel, folder, "zip")
        system(f"cd /tmp/{Path(folder).name}; python3 -m compileall -q --invalidation-mode checked-hash .")
        caches = [path.relative_to(folder) for path in Path(folder).glob("*/**/__pycache__")]
        run("tar", "-cf", archive, "-C", folder, *(path for path in caches if not path.parts[0].endswith(".data")))


def _kept(suite: str) -> System:
    return System(kybern_home() / "vm/systems" / suite, suite)


def _bootstrap(system: System) -> None:
    # Debian 13 has the `docker` command in a package of its own.
    names = PACKAGES if system.suite == kernels.DEBIAN_12 else (*PACKAGES, "docker-cli")
    system.bootstrap(names, then=_DISABLE_HAPROXY, with_docs=True)
