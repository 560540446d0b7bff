"""Makes every kind of credential on a host, and finds out where each still works."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from pathlib import Path

from tests.lab.machines.asking import ADMIN
from tests.lab.machines.hosts import CHECKOUT, Host

_SCRIPT = Path(__file__).with_name("every_credential.py")
# -P keeps the checkout, in which it lies, from hiding the installed version.
_RUN = f"/opt/kybern/bin/python -P {_SCRIPT.name}"
_OF_A_USER = {"own", "dashboard", "requested", "requested-in-turn", "token-secret", "bound-to-pod", "bound-to-secret"}
_JOIN_TOKENS = {"join-node", "join-master", "join-in-turn"}
_CERTIFICATES = {"certificate", "certificate-in-turn", "joined-machine"}


def make_every(host: Host, kubeconfig: str, folder: str, *, admin: bool) -> None:
    """Make them with a kubeconfig that has at least `edit` in the namespace default. The paths are the host's."""
    shutil.copy(_SCRIPT, host.root / CHECKOUT)
    host(f"{_RUN} make {kubeconfig} {folder}" + " --admin" * admin)


def accepted(host: Host, folder: str, master_address: str) -> set[str]:
    """Each credential in the folder that a master, which is also a node, accepts, as `CREDENTIAL at PORT`."""
    # It fails until all ports answer.
    host.wait_until(f"{_RUN} try {folder} {master_address} >{folder}/accepted")
    return set(host(f"cat {folder}/accepted").splitlines())


def expected(*, admin: bool) -> set[str]:
    """What `accepted` returns while the maker is a user."""
    added = {"added-user", *_JOIN_TOKENS, *_CERTIFICATES} if admin else set()
    found = {
        f"{kind} at {port}" for kind in _OF_A_USER | added for port in ("REST", "image push", "dashboard", "agent")
    }
    further = {*(f"{kind} at join" for kind in _JOIN_TOKENS), *(f"{kind} at gRPC" for kind in _CERTIFICATES)}
    return found | further if admin else found


def restore_snapshot(masters: Sequence[Host], file: str) -> None:
    """Follow "Restore a snapshot" of docs/reference/on-a-server.md. Each master has the file."""
    for master in masters:
        master("systemctl stop kybern-master kybern-store")
    for master in masters:
        master(f"rm -r /var/lib/kybern/store && kybern store snapshot restore {file}")
        master("systemctl start --no-block kybern-store kybern-master")
    for master in masters:
        master.wait_until(f"{ADMIN}kubectl --server https://{master.address}:6443 get --raw /readyz")


def removal_story(master: Host) -> None:
    """On a cluster's only master: what an administrator and a user have made ends with them, for good."""
    roles = {"boss": "--role cluster-admin -A", "worker": "--role edit -n default"}
    for name, role in roles.items():
        master(f"kybern user add {name} {role} --out /root/{name}.kubeconfig")
        master.wait_until(f"kubectl --kubeconfig /root/{name}.kubeconfig get secrets")
        make_every(master, f"/root/{name}.kubeconfig", f"/root/{name}", admin=name == "boss")
    master("kybern store snapshot save /root/yesterday")
    for name in roles:
        # The worker's still work after the removal of the boss.
        assert accepted(master, f"/root/{name}", master.address) == expected(admin=name == "boss")
        said = master(f"kybern user remove {name} --yes")
        assert "The service account default/deploy stays" in said, said
        assert (said.count("the join token"), said.count("certificates ")) == ((3, 3) if name == "boss" else (0, 0))
        assert accepted(master, f"/root/{name}", master.address) == set()
    restore_snapshot([master], "/root/yesterday")
    for name in roles:
        assert accepted(master, f"/root/{name}", master.address) == set()
        master.wait_until(f"kybern user list | grep '^{name} .* removed'")
        master(f"kybern user remove {name} --yes")
