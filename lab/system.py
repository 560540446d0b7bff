"""Installs the system packages that are missing, and leaves their services disabled and stopped.

This runs before there is a virtual environment, so it uses only Python's standard library.

    python3 lab/system.py [--if-possible] PURPOSE...

With `--if-possible`, a machine that cannot install packages or run a lab is no error: the tests say what did not run.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

_ROOTLESS = {"bsdtar": "libarchive-tools", "rootlesskit": "rootlesskit", "newuidmap": "uidmap"}
# For each purpose: the programs that must be there, and the Debian packages that have them.
PACKAGES: dict[str, dict[str, str]] = {
    # For the virtual environment alone.
    "venv": {},
    # For a lab: `make up`.
    "run": {
        "dockerd": "docker.io",
        "docker": "docker-cli",
        "containerd": "containerd",
        "iptables-restore": "iptables",
        "conntrack": "conntrack",
        "busybox": "busybox-static",
        "ip": "iproute2",
        "nsenter": "util-linux",
        "mount": "mount",
        # Debian 12 has it in util-linux.
        "pivot_root": "util-linux-extra",
        "etcdctl": "etcd-client",
        "nft": "nftables",
        "tail": "coreutils",
        "haproxy": "haproxy",
        "wg": "wireguard-tools",
        # Nodes use it if the kernel has no WireGuard.
        "wireguard-go": "wireguard-go",
    },
    # For `make test`.
    "test": {
        "etcd": "etcd-server",
        "etcdctl": "etcd-client",
        "haproxy": "haproxy",
        "ip": "iproute2",
        "curl": "curl",
    },
    # For `make test-slow`.
    "slow": {
        "git": "git",
        "socat": "socat",
        "pipx": "pipx",
        "faketime": "faketime",
        "dig": "bind9-dnsutils",
        "mkfs.ext4": "e2fsprogs",
        "ptp": "containernetworking-plugins",
        "pebble": "pebble",
        "named": "bind9",
        # Tests read repositories with it, as users do.
        "restic": "restic",
        "pg_ctlcluster": "postgresql",
        "docker-registry": "docker-registry",
        "prometheus": "prometheus",
        "ufw": "ufw",
        "drbdsetup": "drbd-utils",
        "qemu-system-x86_64": "qemu-system-x86",
        "depmod": "kmod",
        "dmsetup": "dmsetup",
        "pgrep": "procps",
        "rsync": "rsync",
        "systemctl": "systemd",
        "systemd-analyze": "systemd",
        "systemd-nspawn": "systemd-container",
        "sshd": "openssh-server",
        # Without its provider, Vagrant does not check the provider's settings.
        "vagrant": "vagrant vagrant-libvirt",
        "chromium": "chromium",
        "pk12util": "libnss3-tools",
        **_ROOTLESS,
    },
    # For tests/fault/databases.
    "databases": {
        "pg_ctlcluster": "postgresql",
        "mariadbd": "mariadb-server",
        "sqlite3": "sqlite3",
        "sshd": "openssh-server",
    },
    # For the x86-64 machines of tests/vm.
    "vm": {
        "qemu-system-x86_64": "qemu-system-x86",
        "mmdebstrap": "mmdebstrap",
        "debugfs": "e2fsprogs",
        "rsync": "rsync",
    },
    # For tests/vm/cluster.py: the machines' disks, and their clock, which is C.
    "vm-cluster": {"nbdkit": "nbdkit", "gcc": "gcc libc6-dev"},
    # For tests/vm/arm64.sh.
    "arm64": {"qemu-system-aarch64": "qemu-system-arm", "mmdebstrap": "mmdebstrap", "mkfs.ext4": "e2fsprogs"},
    # For tests/lab/guides, beyond what a lab needs.
    "guides": _ROOTLESS,
    # For tests/lab/machines/two_debians.py.
    "two-debians": {"mmdebstrap": "mmdebstrap", "dpkg-scanpackages": "dpkg-dev", "git": "git"},
    # For tests/newest.
    "sid": {"mmdebstrap": "mmdebstrap", "git": "git"},
    # For `make conformance`: the pause image's program is C.
    "conformance": {"gcc": "gcc libc6-dev"},
    # For vagrant/emulate.sh.
    "emulation": {
        "vagrant": "vagrant vagrant-libvirt",
        "libvirtd": "libvirt-daemon-system",
        "qemu-system-x86_64": "qemu-system-x86",
        "qemu-img": "qemu-utils",
        "dnsmasq": "dnsmasq-base",
        "mmdebstrap": "mmdebstrap",
        "mkfs.ext4": "e2fsprogs",
        "rsync": "rsync",
        "curl": "curl",
        "ip": "iproute2",
    },
}
# Where programs are that are not on everybody's path.
ADMIN_PATH = "/usr/local/sbin:/usr/sbin:/sbin"
_CNI_PATH = "/usr/lib/cni"
# Read by Debian's invoke-rc.d and deb-systemd-invoke before they start what was just installed.
POLICY = Path("/usr/sbin/policy-rc.d")
# It holds back only what this program installs, so a policy that a kill has left behind does no harm.
_POLICY_TEXT = '#!/bin/sh\ntest -z "$KYBERN_INSTALLING" || exit 101\n'
ROOT = Path("/")
# What a lab does first. It happens in namespaces that end with the command, so it leaves nothing.
_LAB_PROBE = "mount -t tmpfs tmpfs /tmp && cd /tmp && mkdir a b c && mount -t overlay -o lowerdir=a:b overlay c"
_APT_TIMEOUT = 900.0
_APT_INTERVAL = 15.0
# The nodes' default for `imagefs.available`.
_MIN_FREE_SHARE = 0.15
_CONTAINER_HINT = "a container needs --privileged"


def find_program(name: str) -> str | None:
    """The path of a program, which may be in a folder that only root has on its PATH."""
    return shutil.which(name, path=os.pathsep.join([os.environ.get("PATH", ""), ADMIN_PATH, _CNI_PATH]))


def missing(purposes: list[str]) -> list[str]:
    """The packages whose programs are not there."""
    required = {program: package for p in purposes for program, package in PACKAGES[p].items()}
    absent = (packages for program, packages in required.items() if find_program(program) is None)
    missing_packages = {package for packages in absent for package in packages.split()}
    if not _has_venv():
        missing_packages.add("python3-venv")
    return sorted(missing_packages)


def lab_obstacle() -> str:
    """Why no lab can run here, whatever is installed; empty if nothing is in the way."""
    if sys.platform != "linux":
        return "this system is not Linux"
    if os.geteuid() != 0:
        return "this user is not root; use sudo"
    probe = _run("unshare", "--net", "--mount", "--pid", "--fork", "sh", "-c", _LAB_PROBE)
    if probe.returncode != 0:
        reason = probe.stdout.strip().partition("\n")[0]
        return f"root may not make namespaces and overlay mounts here ({reason}); {_CONTAINER_HINT}"
    # The first path is that of cgroup v2, and the second that of cgroup v1.
    if not any(os.access(ROOT / "sys/fs/cgroup" / name, os.W_OK) for name in ("cgroup.procs", "memory/cgroup.procs")):
        return f"/sys/fs/cgroup is missing or read-only; {_CONTAINER_HINT}"
    home = Path(os.environ.get("KYBERN_HOME") or Path(__file__).parent.parent / ".kybern").absolute()
    total, _, free = shutil.disk_usage(next(path for path in (home, *home.parents) if path.exists()))
    if free < total * _MIN_FREE_SHARE:
        return f"less than {_MIN_FREE_SHARE:.0%} of the disk of {home} is free, so nodes would evict their pods"
    return ""


def install_obstacle() -> str:
    """Why packages cannot be installed here; empty if they can."""
    if shutil.which("apt-get") is None:
        return "this system has no apt-get"
    return "" if os.geteuid() == 0 else "this user is not root"


def install(packages: list[str]) -> int:
    """Install packages with apt-get, and return its exit code."""
    began = time.monotonic()
    _say("... apt-get update")
    # One broken source fails the update, although the others may have all that is needed.
    update = _apt("apt-get", "--quiet", "update")
    if "docker-cli" in packages and "Package: docker-cli" not in _run("apt-cache", "show", "docker-cli").stdout:
        # Before Debian 13, the client is in the package of the engine.
        packages = sorted({*packages, "docker.io"} - {"docker-cli"})
    _say(f"... installing these packages and what they depend on: {' '.join(packages)}")
    # Without --no-remove, Debian's Docker would replace a containerd that the user has from elsewhere.
    command = ["apt-get", "--quiet", "install", "--yes", "--no-install-recommends", "--no-remove", *packages]
    result = _apt(*command, "--download-only")
    if result.returncode == 0:
        with _one_at_a_time(), _finishing(), _new_services_disabled(), _no_service_starts():
            result = _run(*command)
    if result.returncode == 0:
        _say(f"✓ system packages ({time.monotonic() - began:.0f} s)")
    else:
        _say(update.stdout + result.stdout)
    return result.returncode


@contextlib.contextmanager
def _one_at_a_time() -> Iterator[None]:
    """Wait for the installation of another checkout, which removes the policy when it ends."""
    folder = os.open(POLICY.parent, os.O_RDONLY)
    try:
        fcntl.flock(folder, fcntl.LOCK_EX)
        yield
    finally:
        os.close(folder)


def _report_killed_installation() -> None:
    """Its services are not disabled now, because they cannot be told from those that the user has installed since."""
    with contextlib.suppress(OSError), _one_at_a_time():
        if POLICY.read_bytes() == _POLICY_TEXT.encode():
            _say("An earlier installation was killed. Check `systemctl list-unit-files --state=enabled`.")
            POLICY.unlink()


@contextlib.contextmanager
def _no_service_starts() -> Iterator[None]:
    """Keep packages from starting their services, unless the machine has a policy of its own."""
    if os.path.lexists(POLICY):
        yield
        return
    POLICY.write_text(_POLICY_TEXT)
    try:
        POLICY.chmod(0o755)
        yield
    finally:
        POLICY.unlink()


@contextlib.contextmanager
def _new_services_disabled() -> Iterator[None]:
    """Disable and stop the services that are installed meanwhile. Labs and tests start their own copies."""
    before = _services()
    try:
        yield
    finally:
        new = _services() - before
        # This is what `systemctl disable` does, but packages make these links also where there is no systemctl.
        links = [link for link in (ROOT / "etc/systemd").rglob("*") if link.is_symlink()]
        enabling = [link for link in links if link.readlink().name in new]
        units = sorted({link.readlink().name for link in enabling})
        for link in enabling:
            link.unlink()
        # For System V init, S means that a run level starts the service, and K that it does not.
        for link in list(ROOT.glob("etc/rc?.d/S[0-9][0-9]*")):
            if link.name[3:] in new:
                link.rename(link.with_name(f"K{link.name[1:]}"))
        if units:
            if (ROOT / "run/systemd/system").is_dir():
                _run("systemctl", "daemon-reload")
                _run("systemctl", "stop", *units)
            _say(f"    disabled, so that they do not start at the next boot: {' '.join(units)}")


def _services() -> set[str]:
    """The names of the installed systemd units and init scripts."""
    patterns = ("lib/systemd/system/*", "usr/lib/systemd/system/*", "usr/lib/systemd/user/*", "etc/init.d/*")
    return {path.name for pattern in patterns for path in ROOT.glob(pattern)}


def _apt(*command: str) -> subprocess.CompletedProcess[str]:
    """Run apt-get once its locks are free. On a new machine, unattended upgrades often hold them."""
    deadline = time.monotonic() + _APT_TIMEOUT
    while "Could not get lock" in (result := _run(*command)).stdout and time.monotonic() < deadline:
        _say("    waiting for another program that uses apt")
        time.sleep(_APT_INTERVAL)
    return result


def _run(*command: str) -> subprocess.CompletedProcess[str]:
    """Run a command to its end. Both of its outputs are in `stdout`."""
    # Without NEEDRESTART_SUSPEND, Ubuntu restarts the user's services after an installation.
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive", "NEEDRESTART_SUSPEND": "1"}
    environment |= {"KYBERN_INSTALLING": "1", "LC_ALL": "C.UTF-8", "LANGUAGE": ""}
    environment["PATH"] = os.environ.get("PATH", "") + os.pathsep + ADMIN_PATH
    try:
        return subprocess.run(
            command,
            env=environment,
            check=False,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            errors="replace",
            # Ctrl-C must not reach dpkg: see `_finishing`.
            start_new_session=True,
        )
    except OSError as error:
        return subprocess.CompletedProcess(command, 127, str(error))


@contextlib.contextmanager
def _finishing() -> Iterator[None]:
    """Put an interruption off. Half-installed packages would start their services at the user's next apt-get."""
    received: list[int] = []

    def note(number: int, _frame: object) -> None:
        received.append(number)
        with contextlib.suppress(OSError):
            _say("    stopping as soon as dpkg has finished")

    handlers = {number: signal.signal(number, note) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    if received:
        sys.exit(128 + received[0])


def _say(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def _has_venv() -> bool:
    try:
        import ensurepip  # noqa: F401, PLC0415 - Debian has it in a package of its own
    except ImportError:
        return False
    return True


def main(arguments: list[str]) -> int:
    """The command: installs what is missing for the named purposes."""
    optional = "--if-possible" in arguments
    purposes = [argument for argument in arguments if argument != "--if-possible"]
    if not purposes or not set(purposes) <= set(PACKAGES):
        _say(f"usage: python3 lab/system.py [--if-possible] {'|'.join(PACKAGES)}...")
        return 2
    if not (3, 11) <= sys.version_info < (3, 15):
        _say(f"A lab needs Python 3.11 to 3.14; this is {sys.version.split()[0]}: make PYTHON=...")
        return 1
    if "run" in purposes and (obstacle := lab_obstacle()):
        _say(f"A lab cannot run: {obstacle}.")
        if not optional:
            return 1
        purposes.remove("run")
    _report_killed_installation()
    packages = missing(purposes)
    if not packages:
        return 0
    if obstacle := install_obstacle():
        _say(f"These Debian packages are missing, and cannot be installed because {obstacle}: {' '.join(packages)}")
        if not _has_venv():
            _say("Nothing can run without python3-venv.")
        return 0 if optional and _has_venv() else 1
    return install(packages)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
