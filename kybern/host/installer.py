"""Prepares a host: system packages, commands on the PATH, systemd units, and settings of other programs.

`inspect_host` inspects the host; `plan` and `preflight_checks` decide. Only the standard library of Python 3.10 (Ubuntu
22.04) is used, so that `deploy/install.sh --dry-run` works before anything is installed.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import socket
import stat
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from kybern import atomic_file
from kybern.backups import restic_program
from kybern.command import CommandError, run
from kybern.errors import UserError
from kybern.formats import utf8
from kybern.host import crun, docker_settings, firewalls, neighbours
from kybern.host.docker_settings import LIVE_RESTORE

DAEMONS = ("kybern-store", "kybern-master", "kybern-node")
COMMANDS = ("kybern", *DAEMONS)
RENEWAL_UNIT = "kybern-renew"
MASTER_PORTS = {2379: "store", 2380: "store", 6443: "Kubernetes API", 6444: "gRPC API", 6445: "joining"}
NODE_PORTS = {10250: "node agent"}
SYSTEMD_RUN_DIR = Path("/run/systemd/system")
ADMIN_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
DOCKER_SETTINGS = Path("/etc/docker/daemon.json")
# They keep systemd-networkd away from the pods' links and routes. deploy/networkd has a file of each name.
NETWORKD_SETTINGS = (Path("/etc/systemd/networkd.conf.d/kybern.conf"), Path("/etc/systemd/network/05-kybern.network"))
NEEDRESTART_SETTINGS = Path("/etc/needrestart/conf.d/kybern.conf")
# What runs a node's containers: Docker, containerd, or (`cri`) another CRI runtime, which its owner installs.
DOCKER, CONTAINERD, CRI = RUNTIMES = ("docker", "containerd", "cri")
_DOCKER_SOCKET = docker_settings.SOCKET
_CRI_SOCKETS = (Path("/run/containerd/containerd.sock"), Path("/var/run/crio/crio.sock"))
_NODE_SETTINGS = Path("/etc/kybern/node.yaml")
_CONTAINERD_SETTINGS = Path("/etc/containerd/config.toml")
_STACKING_SYSCTL = "apparmor_restrict_unprivileged_unconfined"
# The Debian or Ubuntu package that provides each program.
_ENGINES = {DOCKER: {"dockerd": "docker.io"}, CONTAINERD: {"containerd": "containerd"}, CRI: {}}
_NODE_PROGRAMS = {
    "iptables-restore": "iptables",
    "conntrack": "conntrack",
    "busybox": "busybox-static",
    "ip": "iproute2",
    # NetworkPolicies are enforced with it, whatever routes the Services.
    "nft": "nftables",
    "haproxy": "haproxy",
    "wg": "wireguard-tools",
}
_DOCKER_CLIENT = ("docker-cli", "docker-buildx")
# A node works without them, so they are asked for only where they can be installed.
_OPTIONAL_PROGRAMS = {"drbdsetup": "drbd-utils", "dmsetup": "dmsetup", "chattr": "e2fsprogs", "pgrep": "procps"}
# Copied from kybern.config.validation, which needs more than the standard library.
MAX_NODE_NAME_LENGTH = 52
MAX_MASTER_NAME_LENGTH = 43
_NAME = re.compile(r"[a-z0-9]([a-z0-9-]*[a-z0-9])?")
# A quarter of an hour.
_APT_ATTEMPTS = 300
_APT_INTERVAL = 3.0
_CONTROLLERS = ("cpu", "memory", "pids")
# Without these, the engine starts no container or pods have no network.
_KERNEL_OPTIONS = ("NET_NS", "OVERLAY_FS", "VETH", "BRIDGE", "NF_CONNTRACK", "NF_NAT", "NF_TABLES")


@dataclass(frozen=True, slots=True)
class InstallPaths:
    """Where things are installed."""

    prefix: Path = Path(sys.prefix)
    units: Path = Path("/etc/systemd/system")
    commands: Path = Path("/usr/local/bin")


@dataclass(frozen=True, slots=True)
class HostFacts:
    """What was found on a host."""

    # The default name for `kybern init` and `kybern join`.
    name: str = "host"
    root: bool = True
    systemd: bool = True
    networkd: bool = False
    apt: bool = True
    # Which of the programs that a node needs are installed.
    programs: frozenset[str] = frozenset()
    # Whether a restic is installed that is new enough.
    restic: bool = True
    # One of RUNTIMES.
    runtime: str = DOCKER
    # Docker's containerd.io package disables the CRI plugin.
    cri_disabled: bool = False
    # Whether crun is tested on this system, and its owner has written no settings for containerd.
    suits_crun: bool = False
    apparmor: bool = False
    # Whether the kernel stacks `unconfined` on the profile that a container gets, as on Ubuntu 26.04.
    apparmor_stacks_unconfined: bool = False
    # Whether the kernel has it.
    wireguard: bool = True
    needrestart: bool = False
    # One of `firewalls.NAMES`, or empty.
    firewall: str = ""
    docker_snap: bool = False
    python_prerelease: bool = False
    # On such a Python, the package comes without the daemons' libraries.
    python_too_new: bool = False
    # Whether this host is already in a cluster, in which case its own daemons hold the ports.
    member: bool = False
    taken_ports: Sequence[int] = ()
    controllers: frozenset[str] = frozenset(_CONTROLLERS)
    # False inside a container that was not given the kernel's memory controller.
    memory_accounted: bool = True
    kernel_lacks: Sequence[str] = ()
    # None if unknown.
    clock_in_step: bool | None = True
    # Whether pods could swap. With cgroup v2, the agent keeps them from it.
    swap: bool = False
    memory: int = 4 << 30
    docker_settings: Mapping[str, object] | None = field(default_factory=dict)
    # The arguments of dockerd in its unit; None if systemd does not tell them.
    docker_flags: Sequence[str] | None = ()
    docker_in_swarm: bool = False
    # The bridges of Docker's networks, by their address ranges.
    docker_networks: Mapping[str, str] = field(default_factory=dict)
    claimed: neighbours.Claimed = field(default_factory=neighbours.Claimed)
    # The runtimes that are installed but do not start at boot. `make up` leaves them so.
    disabled_runtimes: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class PreflightProblem:
    """A problem with its remedy. A `fatal` one stops the installation."""

    text: str
    remedy: str
    fatal: bool = False


@dataclass(frozen=True, slots=True)
class Step:
    """Something to do."""

    text: str
    act: Callable[[], object]


def inspect_host(*, node: bool, runtime: str = "") -> HostFacts:
    """Inspect this host without changing it. `runtime` defaults to the configured one, or Docker."""
    ports = MASTER_PORTS | (NODE_PORTS if node else {})
    path = os.environ.get("PATH", "") + os.pathsep + ADMIN_PATH
    engines = (*_ENGINES[DOCKER], *_ENGINES[CONTAINERD])
    others = ("crio", "skopeo", "tini-static", "apparmor_parser", "wireguard-go")
    programs = (*_NODE_PROGRAMS, *_OPTIONAL_PROGRAMS, *engines, *others)
    memory = next(int(x.split()[1]) for x in _read("/proc/meminfo").splitlines() if x.startswith("MemTotal")) * 1024
    systemd = SYSTEMD_RUN_DIR.is_dir()
    settings = _docker_settings()
    flags = _docker_flags() if systemd else []
    return HostFacts(
        name=socket.gethostname().partition(".")[0].lower(),
        root=os.geteuid() == 0,
        systemd=systemd,
        networkd=systemd and _output_of("systemctl", "is-active", "systemd-networkd") == "active",
        apt=shutil.which("apt-get", path=path) is not None,
        programs=frozenset(p for p in programs if shutil.which(p, path=path)),
        restic=_has_restic(),
        runtime=runtime or configured_runtime(_read(str(_NODE_SETTINGS))),
        cri_disabled=cri_disabled(_read(str(_CONTAINERD_SETTINGS))),
        suits_crun=crun.is_tested_on(_read("/etc/debian_version")) and not os.path.lexists(_CONTAINERD_SETTINGS),
        apparmor=_read("/sys/module/apparmor/parameters/enabled").strip() == "Y",
        apparmor_stacks_unconfined=_read(f"/proc/sys/kernel/{_STACKING_SYSCTL}").strip() == "1",
        wireguard=_has_wireguard(),
        needrestart=NEEDRESTART_SETTINGS.parent.is_dir(),
        firewall=firewalls.active(),
        docker_snap=Path("/snap/docker/current").exists(),
        python_prerelease=sys.version_info.releaselevel != "final",
        python_too_new=sys.version_info >= (3, 15),
        memory_accounted=Path("/sys/fs/cgroup/memory").is_dir() or "memory" in _unified_controllers(),
        member=Path("/etc/kybern/cluster.yaml").exists(),
        taken_ports=[port for port in ports if _is_port_in_use(port)],
        controllers=_controllers(),
        kernel_lacks=missing_kernel_options(_read(f"/boot/config-{os.uname().release}")),
        clock_in_step=_is_clock_synchronized() if systemd else None,
        swap=len(_read("/proc/swaps").splitlines()) > 1 and "memory" not in _unified_controllers(),
        memory=memory,
        docker_settings=settings,
        docker_flags=flags,
        docker_in_swarm=docker_settings.has_swarm_state(settings or {}, flags or ()),
        docker_networks=neighbours.docker_networks(),
        claimed=neighbours.claimed_by(_read(str(_NODE_SETTINGS))),
        disabled_runtimes=frozenset(
            name
            for name in (DOCKER, CONTAINERD, "crio")
            if systemd and _output_of("systemctl", "is-enabled", name) == "disabled"
        ),
    )


def preflight_checks(host: HostFacts, *, node: bool) -> list[PreflightProblem]:
    """The problems found on a host. Pure."""
    failures = []
    if not host.root:
        failures.append(PreflightProblem("this needs root", "run it with sudo", fatal=True))
    max_length = MAX_NODE_NAME_LENGTH if node else MAX_MASTER_NAME_LENGTH
    if not host.member and (host.name == "localhost" or not _NAME.fullmatch(host.name) or len(host.name) > max_length):
        rule = f"letters, digits and hyphens, {max_length} at most, and not localhost"
        remedy = f"`hostnamectl hostname NAME`, or --name when it joins: {rule}"
        failures.append(PreflightProblem(f"the host name {host.name!r} cannot be its name in a cluster", remedy))
    if host.taken_ports and not host.member:
        ports = ", ".join(f"{p} ({(MASTER_PORTS | NODE_PORTS)[p]})" for p in host.taken_ports)
        failures.append(
            PreflightProblem(f"other programs listen on {ports}", "`ss -ltnp` shows which; stop them, or move them")
        )
    if not host.apt and (packages := missing_packages(host, node=node)):
        failures.append(
            PreflightProblem(f"{', '.join(packages)} are missing", "install them: there is no apt-get here", fatal=True)
        )
    if host.clock_in_step is False:
        remedy = "`apt-get install systemd-timesyncd`, or chrony: certificates and leases need clocks that agree"
        failures.append(PreflightProblem("the clock is not synchronized", remedy))
    if host.memory < 900 << 20:
        failures.append(
            PreflightProblem(f"there are only {host.memory >> 20} MiB of memory", "give this host 1 GiB or more")
        )
    if host.firewall and not host.member:
        failures.append(_firewall_problem(host.firewall, node=node))
    if host.python_too_new:
        remedy = "install Kybern with Python 3.11 to 3.14"
        failures.append(PreflightProblem("only the client runs on this version of Python", remedy, fatal=True))
    if host.python_prerelease:
        remedy = "set PYTHON to a final release for deploy/install.sh"
        failures.append(PreflightProblem("this Python is a pre-release, which lacks later security fixes", remedy))
    return failures + (_node_preflight_checks(host) if node else [])


def _firewall_problem(firewall: str, *, node: bool) -> PreflightProblem:
    own = firewalls.allow_command(firewall, sources=["10.244.0.0/16"], ports=[80, 443, 6443] if node else [6443])
    others = firewalls.allow_command(firewall, sources=["ADDRESS"])
    remedy = f"with the default ports and pod range, run `{own}`, and for each other machine `{others}`"
    return PreflightProblem(f"{firewall} is on, and by default blocks pods, visitors and other machines", remedy)


def _node_preflight_checks(host: HostFacts) -> list[PreflightProblem]:
    failures = []
    if host.kernel_lacks:
        remedy = "boot the distribution's standard kernel: pods need these"
        failures.append(PreflightProblem(f"the kernel was built without {', '.join(host.kernel_lacks)}", remedy))
    if absent := [c for c in _CONTROLLERS if c not in host.controllers]:
        remedy = "boot with cgroup_enable=memory" if "memory" in absent else "use a kernel that has them"
        failures.append(PreflightProblem(f"the kernel offers no cgroups for {', '.join(absent)}", remedy, fatal=True))
    elif not host.memory_accounted:
        remedy = "if this machine is a container, run it on a host that uses only cgroup v2"
        failures.append(
            PreflightProblem("the memory cgroup is not mounted, so limits and `kubectl top pods` won't work", remedy)
        )
    if host.runtime == DOCKER and host.docker_snap and "dockerd" not in host.programs:
        remedy = "`snap remove docker`, then run this again to get the docker.io package"
        failures.append(
            PreflightProblem("Docker is installed as a snap, which cannot read pods' volumes", remedy, fatal=True)
        )
    if host.runtime == CONTAINERD and host.cri_disabled:
        remedy = f"take cri out of disabled_plugins in {_CONTAINERD_SETTINGS}, then `systemctl restart containerd`"
        failures.append(
            PreflightProblem("containerd runs without its CRI plugin, through which pods are started", remedy)
        )
    if host.runtime == DOCKER and (problem := _live_restore_problem(host)):
        failures.append(problem)
    if host.apparmor_stacks_unconfined:
        failures.append(_stacking_problem())
    if host.swap:
        remedy = "`swapoff -a`, and take it out of /etc/fstab: pods that swap are slow before they reach their limit"
        failures.append(PreflightProblem("swap is on", remedy))
    return failures + _neighbour_problems(host)


def _stacking_problem() -> PreflightProblem:
    """With this sysctl, a container's processes can get the label `PROFILE//&unconfined`.

    The engines' default profiles allow signals only to the plain label (containerd's issue 12886). The sysctl also
    keeps the machine's users from escaping the limits on user namespaces, so only the owner may turn it off.
    """
    file = "/etc/sysctl.d/60-containers.conf"
    text = (
        f"kernel.{_STACKING_SYSCTL} is on, as on Ubuntu 26.04, so AppArmor can deny signals inside containers, "
        "which breaks PostgreSQL, probes and `kubectl exec`"
    )
    remedy = (
        f"run `echo kernel.{_STACKING_SYSCTL}=0 | sudo tee {file} && sudo sysctl --load {file}`, and restart any pods; "
        "local users can then create user namespaces, as on Ubuntu 24.04"
    )
    return PreflightProblem(text, remedy)


def _neighbour_problems(host: HostFacts) -> list[PreflightProblem]:
    """What a node would take from the host's own containers. A new cluster that begins here avoids or refuses it."""
    problems, claimed = [], host.claimed
    if host.docker_in_swarm and claimed.vxlan_port == neighbours.SWARM_PORT:
        text = (
            f"in a cluster with vxlan_port {claimed.vxlan_port}, this node drops the overlay traffic of the Swarm's "
            "machines that are not nodes too"
        )
        command = f"`kybern config set vxlan_port={neighbours.PORT_BESIDE_SWARM}`"
        remedy = f"run {command}, and restart the nodes' agents"
        if not host.member:
            remedy = f"a cluster that begins here takes another port; in one that exists, first {remedy}"
        problems.append(PreflightProblem(text, remedy))
    if text := neighbours.overlap(host.docker_networks, (claimed.pod_cidr, claimed.service_cidr)):
        remedy = "a node cuts its containers off, so give that network another subnet, or a new cluster other ranges"
        problems.append(PreflightProblem(text, remedy))
    return problems


def _live_restore_problem(host: HostFacts) -> PreflightProblem | None:
    """Why the installer leaves `live-restore` alone, or why Docker will not start with it."""
    settings, remove = host.docker_settings or {}, f'take "{LIVE_RESTORE}" out of {DOCKER_SETTINGS}'
    if host.docker_in_swarm and settings.get(LIVE_RESTORE):
        return PreflightProblem("Docker will not start again, because a Swarm does not allow live-restore", remove)
    if LIVE_RESTORE in settings and docker_settings.has_flag(host.docker_flags or (), LIVE_RESTORE):
        return PreflightProblem("Docker will not start again, because its unit has --live-restore too", remove)
    if host.docker_in_swarm:
        text = "this machine is in a Swarm, which does not allow live-restore, so pods restart whenever Docker does"
        return PreflightProblem(text, "after `docker swarm leave`, run `kybern install --node` again")
    if host.docker_flags is None and LIVE_RESTORE not in settings:
        text = "systemd does not tell Docker's flags, so live-restore is left alone"
        return PreflightProblem(text, "when `systemctl show docker` works, run `kybern install --node` again")
    if host.docker_settings is None:
        remedy = f'add "{LIVE_RESTORE}": true to it yourself, so that pods survive a restart of the engine'
        return PreflightProblem(f"{DOCKER_SETTINGS} is not JSON", remedy)
    return None


def _needs_live_restore(host: HostFacts) -> bool:
    """Whether the setting is missing, and Docker would start with it."""
    is_flag = docker_settings.has_flag(host.docker_flags or (), LIVE_RESTORE)
    is_set = LIVE_RESTORE in (host.docker_settings or {}) or is_flag
    return host.runtime == DOCKER and not is_set and _live_restore_problem(host) is None


def missing_kernel_options(kernel_config: str) -> list[str]:
    """What a node needs and a kernel's build configuration lacks; nothing when the configuration is unknown. Pure."""
    present = set(re.findall(r"^CONFIG_(\w+)=[ym]$", kernel_config, re.MULTILINE))
    return [f"CONFIG_{option}" for option in _KERNEL_OPTIONS if present and option not in present]


def _runtime_service(host: HostFacts) -> str:
    return "crio" if host.runtime == CRI and "crio" in host.programs else host.runtime


def missing_packages(host: HostFacts, *, node: bool) -> list[str]:
    """The packages to install. Pure."""
    if not node:
        return []
    programs = _ENGINES[host.runtime] | _NODE_PROGRAMS | ({} if host.wireguard else {"wireguard-go": "wireguard-go"})
    programs |= _OPTIONAL_PROGRAMS if host.apt else {}
    # The agent puts images into CRI-O's store with skopeo.
    programs |= {"skopeo": "skopeo"} if host.apt and _runtime_service(host) == "crio" else {}
    # It is process 1 of Compose services with `init`. Docker brings its own.
    programs |= {"tini-static": "tini"} if host.apt and host.runtime == CONTAINERD else {}
    packages = [package for program, package in programs.items() if program not in host.programs]
    # With AppArmor in the kernel, engines need its parser, but their packages only recommend it.
    return packages + (["apparmor"] if host.apparmor and "apparmor_parser" not in host.programs else [])


def plan(host: HostFacts, paths: InstallPaths, units: Path, *, node: bool) -> list[Step]:
    """The installation steps, in order. `units` is the folder with the unit files. Pure."""
    steps = []
    if packages := missing_packages(host, node=node):
        # A node that works must not fail its upgrade because a release has added a package that it can do without.
        is_optional = host.member and not missing_packages(replace(host, apt=False), node=node)
        install = _install_or_note if is_optional else _install
        steps.append(Step(f"install {' '.join(packages)} with apt-get", lambda: install(packages)))
    if "containerd" in packages and host.suits_crun:
        steps.append(Step(f"install crun, and add it to {_CONTAINERD_SETTINGS}", lambda: _add_crun(host)))
    if node and _needs_live_restore(host):
        text = f"keep pods running when Docker restarts (live-restore in {DOCKER_SETTINGS})"
        steps.append(Step(text, lambda: _live_restore(host)))
    if node and (service := _runtime_service(host)) in host.disabled_runtimes:
        steps.append(Step(f"enable and start {service}.service", lambda: _enable(f"{service}.service")))
    if node and host.networkd:
        text = f"keep systemd-networkd off the pods' links and routes ({', '.join(map(str, NETWORKD_SETTINGS))})"
        steps.append(Step(text, lambda: _configure_networkd(units.parent / "networkd")))
    if host.needrestart:
        text = f"keep needrestart from restarting the daemons during package upgrades ({NEEDRESTART_SETTINGS})"
        steps.append(
            Step(text, lambda: _write(NEEDRESTART_SETTINGS, (units.parent / "needrestart/kybern.conf").read_text()))
        )
    if not host.restic:
        steps.append(Step(f"download restic, for backups, into {paths.prefix / 'bin'}", lambda: _get_restic(paths)))
    names = ", ".join(COMMANDS)
    steps.append(Step(f"put the commands {names} into {paths.commands}", lambda: _link(paths)))
    steps.append(Step(f"put the systemd units into {paths.units}", lambda: _units(paths, units, host)))
    return steps


def _enable(unit: str) -> None:
    run(["systemctl", "enable", "--now", unit], timeout=None)


def _install_or_note(packages: Sequence[str]) -> None:
    try:
        _install(packages)
    except OSError as error:
        print(f"note: this node continues without {', '.join(packages)}: {error}", file=sys.stderr)


def _add_crun(host: HostFacts) -> None:
    """Containerd has just been installed, so its restart disturbs nothing."""
    _install_or_note(["crun"])
    settings = crun.added_to(_read(str(_CONTAINERD_SETTINGS)))
    if settings is None or not shutil.which("crun", path=ADMIN_PATH):
        print(f"note: pods will run with runc, since crun was not added to {_CONTAINERD_SETTINGS}", file=sys.stderr)
        return
    _write(_CONTAINERD_SETTINGS, settings)
    if host.systemd:
        run(["systemctl", "try-restart", "containerd"], timeout=None)


def _install(packages: Sequence[str]) -> None:
    # On Ubuntu 24.04, needrestart would restart unrelated services without asking.
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive", "NEEDRESTART_SUSPEND": "1"}
    command = ["apt-get", "-qq", "-o", "Dpkg::Use-Pty=0"]
    # One unreachable repository must not stop the installation.
    update_errors = _apt([*command, "-o", "APT::Update::Error-Mode=any", "update"], environment)
    # Debian 13 has the `docker` command, and the builder that it needs, in packages that are only recommended.
    if "docker.io" in packages:
        # 100 stands for a package that apt does not know, which the installation then reports.
        depends = run(["apt-cache", "depends", "docker.io"], env={**environment, "LC_ALL": "C"}, accept=(100,))
        packages = [*packages, *(_DOCKER_CLIENT if "Recommends: docker-cli" in depends.stdout else ())]
    install = [*command, "-y", "install", "--no-install-recommends", *packages]
    if errors := _apt(install, environment):
        raise OSError(f"{errors}; before that, `apt-get update` said: {update_errors}" if update_errors else errors)
    if "haproxy" in packages and shutil.which("systemctl"):
        # The package starts a service of its own. The node starts HAProxy itself, and only when it is needed.
        now = ["--now"] if SYSTEMD_RUN_DIR.is_dir() else []
        _systemctl_or_note(
            "HAProxy's own service may hold ports that Ingresses need", "disable", *now, "haproxy.service"
        )


def _apt(command: Sequence[str], environment: Mapping[str, str]) -> str:
    """Run apt-get; returns its errors. On a new machine, unattended upgrades often hold one of its three locks.

    apt's own DPkg::Lock::Timeout waits for only one of them. deploy/install.sh has the same loop.
    """

    def errors_of(*words: str) -> str:
        done = run(words, env={**environment, "LC_ALL": "C"}, timeout=None, check=False)
        # dpkg gives its reasons on the standard output.
        last_words = [*done.stdout.split()[-80:], *done.stderr.split()[-80:]]
        return " ".join(last_words) or f"exit code {done.returncode}" if done.returncode else ""

    for attempt in range(_APT_ATTEMPTS):
        errors = errors_of(*command)
        if "dpkg was interrupted" in errors and not errors_of("dpkg", "--configure", "--pending"):
            continue
        if "Could not get lock" not in errors:
            break
        if not attempt:
            print("==> waiting for another program that uses apt", file=sys.stderr, flush=True)
        time.sleep(_APT_INTERVAL)
    return errors


def _has_wireguard() -> bool:
    lists = (_read(f"/lib/modules/{os.uname().release}/modules.{kind}") for kind in ("dep", "builtin"))
    return Path("/sys/module/wireguard").exists() or any("/wireguard.ko" in text for text in lists)


def _has_restic() -> bool:
    try:
        restic_program.find()
    except UserError:
        return False
    return True


def _get_restic(paths: InstallPaths) -> None:
    """A failure is only reported: all but backups work without it."""
    from kybern.host.restic import ensure_restic  # noqa: PLC0415 - it needs more than the standard library

    try:
        ensure_restic(paths.prefix / "bin")
    except UserError as error:
        print(f"note: this machine cannot make or restore backups: {error}; {error.hint}", file=sys.stderr)


def _write(path: Path, text: str) -> None:
    """Replace a file of the system; one that exists keeps its mode, and a symbolic link stays one."""
    mode = stat.S_IMODE(path.stat().st_mode) if path.exists() else 0o644
    # systemd masks a unit with a link to /dev/null.
    if path.is_file() or not path.exists():
        atomic_file.write(path.resolve(), text.encode(), mode=mode)


def _systemctl_or_note(consequence: str, *arguments: str) -> None:
    """Run systemctl for something without which the installation is still usable, and say so if it fails."""
    try:
        run(["systemctl", *arguments], timeout=None)
    except CommandError as error:
        print(f"note: {consequence}: {error}", file=sys.stderr)


def _live_restore(host: HostFacts) -> None:
    before = host.docker_settings or {}
    if refusal := docker_settings.refusal_of({**before, LIVE_RESTORE: True}, host.docker_flags or ()):
        print(f"note: pods stop when Docker restarts, since it refuses {LIVE_RESTORE}: {refusal}", file=sys.stderr)
        return
    docker_settings.note_change(DOCKER_SETTINGS)
    _write(DOCKER_SETTINGS, json.dumps({**before, LIVE_RESTORE: True}, indent=2) + "\n")
    if host.systemd and (problem := docker_settings.reload(live_restore=True)):
        print(f"note: Docker runs without {LIVE_RESTORE}, so its restart stops the pods: {problem}", file=sys.stderr)


def _configure_networkd(source: Path) -> None:
    stale = [path for path in NETWORKD_SETTINGS if _read(str(path)) != (source / path.name).read_text()]
    for path in stale:
        _write(path, (source / path.name).read_text())
    if stale:
        # It reads its settings only when it starts, and keeps addresses and links meanwhile.
        _systemctl_or_note("systemd-networkd may remove the pods' routes", "try-restart", "systemd-networkd")


def _link(paths: InstallPaths) -> None:
    paths.commands.mkdir(parents=True, exist_ok=True)
    for command in COMMANDS:
        link, program = paths.commands / command, paths.prefix / "bin" / command
        if link.is_symlink() or not link.exists():
            link.unlink(missing_ok=True)
            link.symlink_to(program)


def _units(paths: InstallPaths, units: Path, host: HostFacts) -> None:
    paths.units.mkdir(parents=True, exist_ok=True)
    for unit in sorted(units.glob("kybern-*")):
        _write(paths.units / unit.name, unit_for(unit.read_text(), paths.prefix, Path(sys.base_prefix)))
    Path("/etc/kybern").mkdir(mode=0o700, exist_ok=True)
    if host.systemd:
        run(["systemctl", "daemon-reload"], timeout=None)
        if host.member:
            _systemctl_or_note("the certificates are not renewed", "enable", "--now", f"{RENEWAL_UNIT}.timer")


def unit_for(unit: str, prefix: Path, python: Path) -> str:
    """Adapt a unit to the virtual environment in `prefix` and the Python that it is based on.

    Sandboxed units hide home and temporary folders, so an installation in one of them is mounted back, read-only.
    """
    hiding = ("/home", "/root", "/tmp", "/var/tmp")  # noqa: S108 - only compared
    hidden = sorted(str(path) for path in {prefix, python} if any(map(path.is_relative_to, hiding)))
    unit = unit.replace("/opt/kybern/", f"{prefix}/")
    if not hidden:
        return unit
    return unit.replace("ProtectHome=yes", f"ProtectHome=tmpfs\nBindReadOnlyPaths={' '.join(hidden)}")


def _is_port_in_use(port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("", port))
        except OSError:
            return True
    return False


def _unified_controllers() -> list[str]:
    return _read("/sys/fs/cgroup/cgroup.controllers").split()


def _controllers() -> frozenset[str]:
    # Version 1, or both: name, hierarchy, groups, whether it is enabled.
    older = [line.split() for line in _read("/proc/cgroups").splitlines() if not line.startswith("#")]
    return frozenset([*_unified_controllers(), *(words[0] for words in older if words[-1] == "1")])


def _is_clock_synchronized() -> bool | None:
    return {"yes": True, "no": False}.get(_output_of("timedatectl", "show", "--property=NTPSynchronized", "--value"))


def cri_endpoint(*, new_cluster: bool = False) -> str:
    """The socket of this host's CRI runtime; empty if it has none, or has Docker.

    For a `new_cluster`, a host without any runtime is to get containerd, which needs less memory. A cluster that exists
    may rely on what Docker gives its pods.
    """
    if _DOCKER_SOCKET.exists() or shutil.which("dockerd", path=ADMIN_PATH):
        return ""
    otherwise = f"unix://{_CRI_SOCKETS[0]}" if new_cluster and not _is_restricted() else ""
    return next((f"unix://{socket}" for socket in _CRI_SOCKETS if socket.exists()), otherwise)


def _is_restricted() -> bool:
    """Whether root cannot lower OOM scores, as in many containers. containerd then starts no pod, and Docker does."""
    bounding = re.search(r"^CapBnd:\s*(\w+)", _read("/proc/self/status"), re.MULTILINE)
    has_sys_resource = bounding is not None and int(bounding[1], 16) >> 24 & 1
    return not has_sys_resource or "4294967295" not in _read("/proc/self/uid_map")


def runtime_in_use(*, new_cluster: bool = False) -> str:
    """The runtime of this host's node; before it is one, the runtime of `cri_endpoint`."""
    # Unlike Path.exists, this does not raise for a user who may not enter the folder.
    if os.path.exists(_NODE_SETTINGS):  # noqa: PTH110
        return configured_runtime(_read(str(_NODE_SETTINGS)))
    endpoint = cri_endpoint(new_cluster=new_cluster)
    return CONTAINERD if "containerd" in endpoint else CRI if endpoint else DOCKER


def configured_runtime(node_yaml: str) -> str:
    """Which runtime a node's configuration names. Read as text: there may be no YAML library yet. Pure."""
    words = [line.split("#")[0].split() for line in node_yaml.splitlines()]
    if ["kind:", "cri"] not in words:
        return DOCKER
    return CONTAINERD if any(w[:1] == ["endpoint:"] and "containerd" in w[-1] for w in words) else CRI


def cri_disabled(settings: str) -> bool:
    """Whether containerd's config.toml disables its CRI plugin. Read as text: Python 3.10 has no tomllib."""
    match = re.search(r"^\s*disabled_plugins\s*=\s*\[([^]]*)", re.sub(r"#.*", "", settings), re.MULTILINE)
    return match is not None and re.search(r"\bcri\b", match[1]) is not None


def _docker_settings() -> Mapping[str, object] | None:
    try:
        settings = docker_settings.read(DOCKER_SETTINGS)
    except OSError:
        return {}
    except ValueError:
        return None
    return settings if isinstance(settings, dict) else None


def _docker_flags() -> list[str] | None:
    try:
        return docker_settings.flags_of_unit(run(["systemctl", *docker_settings.SHOW_UNIT]).stdout)
    except CommandError:
        return None


def in_swarm() -> bool:
    """Whether this host's Docker is a member of a Swarm."""
    return docker_settings.has_swarm_state(_docker_settings() or {}, _docker_flags() or ())


def _output_of(*command: str) -> str:
    """The state that a query of systemd prints, such as `inactive`. Its exit code only repeats that."""
    try:
        return run(command, check=False, timeout=10).stdout.strip()
    except CommandError:
        return ""


def _read(path: str) -> str:
    try:
        return Path(path).read_text(encoding="utf-8-sig")
    except OSError:
        return ""
    except UnicodeDecodeError as error:
        raise utf8.refusal(path, error.object[: error.start]) from error


def main(arguments: Sequence[str]) -> int:
    """`install.sh --dry-run` before anything is installed: say what would be done."""
    node = "--node" in arguments
    runtime = next((word.removeprefix("--runtime=") for word in arguments if word.startswith("--runtime=")), "")
    host = inspect_host(node=node, runtime=runtime)
    paths = InstallPaths(prefix=Path(os.environ.get("KYBERN_PREFIX", "/opt/kybern")))
    print_plan(host, plan(host, paths, Path(), node=node), preflight_checks(host, node=node))
    return 0


def every_package() -> list[str]:
    """Every system package that an installation may ask for; deploy/bundle.sh downloads them."""
    return sorted(
        {
            name
            for runtime in RUNTIMES
            for name in missing_packages(HostFacts(runtime=runtime, apparmor=True, wireguard=False), node=True)
        }
    )


def print_plan(host: HostFacts, steps: Sequence[Step], failures: Sequence[PreflightProblem]) -> None:
    """Print the planned steps and the problems."""
    for step in steps:
        print(f"would {step.text}")
    for problem in failures:
        if host.root or problem.text != "this needs root":
            print(f"{'in the way' if problem.fatal else 'note'}: {problem.text}: {problem.remedy}")
    if not any(problem.fatal for problem in failures if problem.text != "this needs root"):
        print("nothing is in the way")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
