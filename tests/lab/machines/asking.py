"""What the tests want to know about a host."""

from __future__ import annotations

import re
import subprocess

from tests.lab.machines.hosts import CHECKOUT, Host
from tests.manual import typed

ADMIN = "export KUBECONFIG=/etc/kybern/admin.kubeconfig; "
WAIT = ADMIN + "kubectl wait --timeout=4m"
# Written by the system, the engines (whose settings stay, as the manual says), kubectl, apt and the tests themselves.
_OF_OTHERS = re.compile(
    rf"{CHECKOUT}|etc/docker|var/lib/(docker|containerd|dpkg|apt)|var/(cache|backups|tmp)|root/\.kube|.*__pycache__"
    r"|var/(log|lib/(systemd|logrotate))(?!.*(kybern|pods|containers))"
)
_LOOKS = """
ip -brief link | cut -d' ' -f1 | cut -d@ -f1; ip route | grep -v docker0; ip rule; cut -d' ' -f2 /proc/mounts
iptables-save | grep -v '^[#:]'; iptables-save | grep -o '^:KYB[^ ]*'; nft list tables; docker ps --all --quiet
find /run -iname '*kyb*'; systemctl list-units --plain --no-legend 'kybern*'
"""


def answers(host: Host) -> bool:
    """Whether the example answers at a node, to somebody outside of the cluster."""
    ask = host.outside("curl", "--silent", "--noproxy", "*", "--max-time", "2", f"http://{host.address}:30080/")
    return subprocess.run(ask, capture_output=True, text=True, check=False).stdout.startswith("hello 1 from")


def containers(host: Host, name: str = "kyb") -> list[str]:
    """The IDs of the running containers with this in their name."""
    return sorted(host(f"docker ps --quiet --no-trunc --filter name={name}").split())


def until_serving(host: Host, daemons: int, *, down: int = 0) -> None:
    """Wait until that many daemons serve, only `down` others do not, and the store has a leader."""
    # The exit code of `kybern status` also follows the findings.
    host.wait_until(f"""set -e; table=$({typed("sudo kybern status")} || true); echo "$table"
        [ $(grep -cE " Serving( |$)" <<<$table) = {daemons} ]
        [ $(grep -cE ":[0-9]+ +(Down|NotServing|NotReady) " <<<$table) = {down} ]
        grep -qE "^store .* Serving +yes " <<<$table""")


def until_ready(master: Host, pod: str) -> None:
    """Wait until a pod exists and is ready."""
    for condition in ("create", "condition=Ready"):
        master(f"{WAIT} pod/{pod} --for={condition}")


def assert_installed(host: Host, *daemons: str) -> None:
    """However a machine came into its cluster, it has this checkout's units, and these daemons and the timer run."""
    for unit in (host.source / "deploy/systemd").iterdir():
        assert (host.root / "etc/systemd/system" / unit.name).read_text() == unit.read_text(), unit.name
    wanted = sorted(["kybern-renew.timer", *(f"kybern-{daemon}.service" for daemon in daemons)])
    assert sorted(link.name for link in host.root.glob("etc/systemd/system/*.wants/kybern-*")) == wanted
    assert host(f"systemctl show --property=NeedDaemonReload --value {' '.join(wanted)}").split() == ["no"] * len(
        wanted
    )
    assert host.run(f"systemctl is-active {' '.join(wanted)}").stdout.split() == ["active"] * len(wanted)
    assert (host.root / "etc/kybern/admin.kubeconfig").exists() == ("master" in daemons)


def join_line(output: str, kind: str) -> str:
    """The command for a new master or node in a master's output; it must begin as the manual says."""
    begins = {
        "master": typed("sudo kybern join master --master 192.168.1.11 --token ..."),
        "node": typed("sudo kybern join node --master 192.168.1.11 --token ..."),
    }
    match = re.search(begins[kind].replace("192.168.1.11", "[0-9.]+") + ".*", output)
    assert match is not None, output
    return match[0]


def listing(host: Host) -> list[str]:
    """Everything that Kybern could leave behind: files, links, routes, mounts, rules, containers and units."""
    # Only the host's own layer: the machine below it changes while other tests run.
    layer = host.folder / "up"
    # In an overlay, a character device marks what was removed.
    paths = [path.relative_to(layer) for path in layer.rglob("*") if not path.is_char_device()]
    created = [str(path) for path in paths if not ((layer / path).is_dir() and (host.system / path).is_dir())]
    return [path for path in created if not _OF_OTHERS.match(path)] + host.run(_LOOKS).stdout.splitlines()
