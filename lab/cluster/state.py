"""The lab's saved state: `lab.json` in its folder, and a file in /run that maps its name to that folder.

Kernel names (namespaces, links, cgroups) are shared by all checkouts, so the file in /run claims the lab's name and
subnet.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Iterator
from ipaddress import IPv4Network
from pathlib import Path

import msgspec

from lab.errors import LabError
from lab.host.names import DEFAULT, RUN, Names
from lab.host.network import HOME_HOST, Subnet
from lab.host.processes import Process
from lab.paths import kybern_home

# What a lab's masters can run on; the daemon is called `store` either way.
KYBERN_STORE = "kybern"
ETCD = "etcd"
KNOWN_STORES = (KYBERN_STORE, ETCD)
# What its nodes run pods with.
DOCKER = "docker"
CONTAINERD = "containerd"
CRIO = "crio"
KNOWN_RUNTIMES = (DOCKER, CONTAINERD, CRIO)
_PROCESSES = msgspec.json.Decoder(Process)


class Claim(msgspec.Struct, frozen=True):
    """A lab that is up, or was and has not been taken down."""

    folder: str
    network: str


class LabFile(msgspec.Struct, frozen=True):
    """`lab.json`."""

    name: str
    network: str
    masters: list[str]
    nodes: list[str]
    # What the masters run on: a member of KNOWN_STORES.
    store: str = KYBERN_STORE
    # What the nodes run pods with: a member of KNOWN_RUNTIMES.
    runtime: str = DOCKER
    # For each clone, the host whose machine ID it has.
    clones: dict[str, str] = {}
    # The nodes that are each behind a NAT.
    behind_nat: list[str] = []


class Lab:
    """A lab's folders and files. Constructing one has no side effects."""

    def __init__(self, names: Names, folder: Path, file: LabFile) -> None:
        self.names = names
        self.folder = folder
        self.file = file
        self.subnet = Subnet(IPv4Network(file.network))

    @property
    def hosts(self) -> list[str]:
        """Masters, then nodes."""
        return [*self.file.masters, *self.file.nodes]

    def address(self, host: str) -> str:
        """The address of a host's own interface."""
        return HOME_HOST if host in self.file.behind_nat else self.subnet.host(host)

    @property
    def run_folder(self) -> Path:
        """Sockets and the like: paths in it are short, as the paths of sockets must be."""
        return run_folder(self.names)

    @property
    def kubeconfig(self) -> Path:
        """The administrator's kubeconfig."""
        return self.folder / "kubeconfig"

    def admin_files(self) -> dict[str, Path]:
        """The administrator's certificates: `ca`, `cert`, `key` for the API; `store-ca` and so on for the store."""
        pki = self.etc(self.file.masters[0]) / "pki"
        return {
            "ca": pki / "ca.crt",
            "cert": pki / "admin.crt",
            "key": pki / "admin.key",
            "store-ca": pki / "store-ca.crt",
            "store-cert": pki / "store-client.crt",
            "store-key": pki / "store-client.key",
        }

    def etc(self, host: str) -> Path:
        """The host's equivalent of /etc/kybern."""
        return self.folder / "hosts" / host / "etc"

    def data(self, host: str) -> Path:
        """The host's equivalent of /var/lib."""
        return self.folder / "hosts" / host / "data"

    def disk(self, host: str) -> Path:
        """Holds what the host has written outside of its own and the shared folders."""
        return self.folder / "hosts" / host / "disk"

    def log(self, host: str, daemon: str) -> Path:
        """A daemon's output."""
        return self.folder / "hosts" / host / "log" / f"{daemon}.log"

    def ready_file(self, host: str, daemon: str) -> Path:
        """Written by the daemon once it serves."""
        return self.folder / "hosts" / host / "run" / f"{daemon}.ready"

    def process(self, host: str, daemon: str) -> Process | None:
        """The daemon's process as it was last started; None when it never was."""
        with contextlib.suppress(OSError, msgspec.MsgspecError):
            return _PROCESSES.decode(self._process_file(host, daemon).read_bytes())
        return None

    def remember(self, host: str, daemon: str, process: Process) -> None:
        """Save a daemon's process for `process` to return."""
        path = self._process_file(host, daemon)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(msgspec.json.encode(process))

    def save(self) -> None:
        """Write `lab.json`."""
        self.folder.mkdir(parents=True, exist_ok=True)
        (self.folder / "lab.json").write_bytes(msgspec.json.format(msgspec.json.encode(self.file), indent=2))

    def check_host(self, host: str) -> str:
        """Check that a host exists.

        Raises:
            LabError: when there is none of that name.
        """
        if host not in self.hosts:
            raise LabError(f"the lab has no host {host}; it has {', '.join(self.hosts)}")
        return host

    def _process_file(self, host: str, daemon: str) -> Path:
        return self.folder / "hosts" / host / "run" / f"{daemon}.process"


def folder_of(name: str) -> Path:
    """Where a lab of this name has its files."""
    return kybern_home() / "lab" if name == DEFAULT else kybern_home() / "labs" / name


def run_folder(names: Names) -> Path:
    """See `Lab.run_folder`."""
    return RUN / names.lab


def open_lab(names: Names) -> Lab:
    """The lab that is up.

    Raises:
        LabError: when there is none of that name.
    """
    folder = folder_of(names.lab)
    try:
        file = msgspec.json.decode((folder / "lab.json").read_bytes(), type=LabFile)
    except FileNotFoundError as error:
        raise LabError(f"the lab {names.lab} is not up", f"`kybern-lab up{names.option}` brings it up") from error
    except (OSError, msgspec.MsgspecError) as error:
        hint = f"`kybern-lab down{names.option}` removes what is left of it"
        raise LabError(f"cannot read {folder / 'lab.json'}: {error}", hint) from error
    return Lab(names, folder, file)


@contextlib.contextmanager
def locked() -> Iterator[None]:
    """Serialize claims on names and subnets. Locks the folder itself, to leave no file behind."""
    while True:
        RUN.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(RUN, os.O_RDONLY | os.O_DIRECTORY)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            # The previous holder may have removed the folder, which voids this lock.
            if RUN.exists() and os.path.samestat(os.fstat(descriptor), RUN.stat()):
                yield
                return
        finally:
            os.close(descriptor)


def claims() -> dict[str, Claim]:
    """All claims, by lab."""
    by_lab = {}
    for path in RUN.glob("*.json"):
        with contextlib.suppress(OSError, msgspec.MsgspecError):
            by_lab[path.stem] = msgspec.json.decode(path.read_bytes(), type=Claim)
    return by_lab


def claim(names: Names, claim: Claim) -> None:
    """Claim a name and a subnet. Call this inside `locked`."""
    (RUN / f"{names.lab}.json").write_bytes(msgspec.json.encode(claim))


def release(names: Names) -> None:
    """Release the name; the last release removes the folder."""
    with locked():
        (RUN / f"{names.lab}.json").unlink(missing_ok=True)
        with contextlib.suppress(OSError):
            RUN.rmdir()
