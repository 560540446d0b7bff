"""Starts a control plane as processes: Kubernetes' own programs, or Kybern's.

Both use the certificates that `kybern init` makes, and write only into the folder that they are given.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import os
import shutil
import socket
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import aiohttp
import yaml

from kybern.errors import UserError
from tests.ports import free_ports

VERSION = "1.34"
API_SERVER, CONTROLLER_MANAGER, SCHEDULER = "kube-apiserver", "kube-controller-manager", "kube-scheduler"
ROOT = Path(__file__).parents[2]
_START_TIMEOUT = 300.0


def programs(folder: Path | None = None) -> Path:
    """The folder of Kubernetes' programs: the given one, or one in .kybern that is filled from conda-forge."""
    if folder is None:
        folder = ROOT / ".kybern" / f"kubernetes-{VERSION}" / "bin"
        if not (folder / API_SERVER).exists():
            if shutil.which("micromamba") is None:
                raise UserError(f"install micromamba, or name a folder that holds {API_SERVER} {VERSION}")
            create = ["micromamba", "create", "--yes", "--quiet", "--prefix", str(folder.parent), "-c", "conda-forge"]
            subprocess.run([*create, f"kubernetes-server={VERSION}", f"kubernetes-node={VERSION}"], check=True)
    for name in (API_SERVER, CONTROLLER_MANAGER, SCHEDULER):
        if not (folder / name).exists():
            raise UserError(f"there is no {name} in {folder}")
    return folder.resolve()


def isolate() -> None:
    """Start this command again in a network namespace that has only loopback, unless it is in one."""
    if [name for _, name in socket.if_nameindex()] != ["lo"] and "KYBERN_ISOLATED" not in os.environ:
        user = [] if os.geteuid() == 0 else ["--map-current-user", "--keep-caps"]
        os.execvpe("unshare", ["unshare", "--net", *user, *sys.orig_argv], {**os.environ, "KYBERN_ISOLATED": "1"})
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True, env={"PATH": f"{os.environ['PATH']}:/sbin"})


@dataclass
class ControlPlane:
    """A running control plane. `folder` holds a log for each process, and what `kybern init` wrote in `etc`."""

    folder: Path
    url: str
    processes: list[asyncio.subprocess.Process] = field(default_factory=list)

    @property
    def kubeconfig(self) -> Path:
        """The administrator's."""
        return self.folder / "etc" / "admin.kubeconfig"

    def session(self) -> aiohttp.ClientSession:
        """An HTTP client of the administrator."""
        user = yaml.safe_load(self.kubeconfig.read_text())["users"][0]["user"]
        pem = self.folder / "admin.pem"
        pem.write_bytes(b"".join(base64.b64decode(user[f"client-{part}-data"]) for part in ("certificate", "key")))
        context = ssl.create_default_context(cafile=self.folder / "etc/pki/ca.crt")
        context.load_cert_chain(pem)
        return aiohttp.ClientSession(
            self.url, connector=aiohttp.TCPConnector(ssl=context, limit=0), read_bufsize=1 << 20,
            timeout=aiohttp.ClientTimeout(total=None), skip_auto_headers=["Accept-Encoding"],
        )  # fmt: skip

    async def start(self, name: str, *command: object, environment: Mapping[str, str] | None = None) -> None:
        """Start a process that ends with the control plane."""
        with (self.folder / f"{name}.log").open("ab") as log:
            process = await asyncio.create_subprocess_exec(
                *map(str, command), cwd=self.folder, stdout=log, stderr=log, env={**os.environ, **(environment or {})}
            )
        self.processes.append(process)

    async def answers(self, path: str) -> None:
        """Wait until a GET succeeds."""
        async with self.session() as session, asyncio.timeout(_START_TIMEOUT):
            while all(process.returncode is None for process in self.processes):
                with contextlib.suppress(aiohttp.ClientError):
                    async with session.get(path, raise_for_status=True):
                        return
                await asyncio.sleep(0.1)
        logs = "".join(f"\n{log.name}: {log.read_text()[-600:]}" for log in self.folder.glob("*.log"))
        raise UserError(f"a process of the control plane has exited{logs}")

    async def stop(self) -> None:
        """Kill the processes."""
        for process in self.processes:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
        for process in self.processes:
            await process.wait()


def _python(module: str) -> list[str]:
    """Runs a module's `main`, from the tree that PYTHONPATH names if it is set."""
    return [sys.executable, "-c", f"import sys; from {module} import main; sys.exit(main())"]


async def _init(folder: Path, address: str, arguments: Sequence[str], environment: Mapping[str, str]) -> ControlPlane:
    await asyncio.to_thread(folder.mkdir, parents=True, exist_ok=True)
    plane = ControlPlane(folder, f"https://{address}:6443")
    await _kybern(plane, environment, "init", "--name", "m1", "--address", address, *_folders(folder), *arguments)
    return plane


def _folders(host: Path) -> list[object]:
    return ["--dir", host / "etc", "--data-dir", host / "data"]


async def _kybern(plane: ControlPlane, environment: Mapping[str, str], command: str, *arguments: object) -> None:
    await plane.start(command, *_python("cli.main"), command, *arguments, environment=environment)
    if await plane.processes.pop().wait():
        raise UserError(f"kybern {command} failed: {(plane.folder / f'{command}.log').read_text()}")


@contextlib.asynccontextmanager
async def kubernetes(
    tools: Path,
    folder: Path,
    *,
    address: str = "127.0.0.1",
    flags: Mapping[str, Sequence[str]] | None = None,
    components: Sequence[str] = (CONTROLLER_MANAGER, SCHEDULER),
    environment: Mapping[str, str] | None = None,
) -> AsyncIterator[ControlPlane]:
    """etcd (from `tools` or PATH), kube-apiserver and `components`, on free ports and without client rate limits.

    `flags` has further flags by the name of the program.
    """
    plane = await _init(folder, address, (), {})
    client, peer, port = free_ports(3)
    plane.url, etc = f"https://{address}:{port}", folder / "etc"
    config = yaml.safe_load(plane.kubeconfig.read_text())
    config["clusters"][0]["cluster"]["server"] = plane.url
    plane.kubeconfig.write_text(yaml.safe_dump(config))
    master = yaml.safe_load((etc / "master.yaml").read_text())
    cert, key, ca = (etc / master["tls"][part] for part in ("cert", "key", "ca"))
    signing = etc / master["service_account_key"]

    async def start(name: str, *words: str) -> None:
        program = tools / name if (tools / name).exists() else name
        await plane.start(name, program, *words, *(flags or {}).get(name, ()), environment=environment)

    store, peers = f"http://127.0.0.1:{client}", f"http://127.0.0.1:{peer}"
    try:
        await start(
            "etcd", "--data-dir=etcd", f"--listen-client-urls={store}", f"--advertise-client-urls={store}",
            f"--listen-peer-urls={peers}", f"--initial-advertise-peer-urls={peers}",
            f"--initial-cluster=default={peers}", "--quota-backend-bytes=8000000000",
        )  # fmt: skip
        await start(
            API_SERVER, f"--etcd-servers={store}", f"--bind-address={address}", f"--advertise-address={address}",
            f"--secure-port={port}", "--endpoint-reconciler-type=none", f"--tls-cert-file={cert}",
            f"--tls-private-key-file={key}", f"--client-ca-file={ca}", "--authorization-mode=Node,RBAC",
            f"--service-account-key-file={signing}", f"--service-account-signing-key-file={signing}",
            "--service-account-issuer=https://kubernetes.default.svc.cluster.local", "--allow-privileged",
            "--service-cluster-ip-range=10.96.0.0/16",
        )  # fmt: skip
        await plane.answers("/readyz")
        common = f"--kubeconfig={plane.kubeconfig}", "--secure-port=0", "--kube-api-qps=5000", "--kube-api-burst=5000"
        if SCHEDULER in components:
            await start(SCHEDULER, *common)
        if CONTROLLER_MANAGER in components:
            # It would create its default folder for FlexVolume plugins in /usr/libexec.
            own = f"--root-ca-file={ca}", f"--service-account-private-key-file={signing}"
            await start(CONTROLLER_MANAGER, *common, *own, f"--flex-volume-plugin-dir={folder / 'flex'}")
            await plane.answers("/api/v1/namespaces/default/serviceaccounts/default")
        yield plane
    finally:
        await plane.stop()


@contextlib.asynccontextmanager
async def kybern(
    folder: Path,
    *,
    address: str = "127.0.0.1",
    others: Sequence[str] = (),
    source: Path | None = None,
    init: Sequence[str] = (),
    cluster: Mapping[str, Any] | None = None,
) -> AsyncIterator[ControlPlane]:
    """kybern-store and kybern-master on their default ports, so one at a time in a network namespace.

    `source` is another tree to run, with its kybern/pb; `init` has further arguments for `kybern init`, and `cluster`
    settings that replace the defaults. `others` has the addresses of the masters m2, m3 and so on; `processes` then
    has each one's store and master in turn.
    """
    environment = {"PYTHONPATH": str(source)} if source else {}
    hosts = {f"m{number}": host for number, host in enumerate([address, *others], 1)}
    members = [f"--member={name}={host}" for name, host in hosts.items()] if others else []
    plane = await _init(folder, address, [*init, *members], environment)
    if cluster:
        master = yaml.safe_load((folder / "etc/master.yaml").read_text())
        master["cluster"] = {**master.get("cluster", {}), **cluster}
        (folder / "etc/master.yaml").write_text(yaml.safe_dump(master))
    homes = {"": folder}
    for name in list(hosts)[1:]:
        bundle, homes[f"-{name}"] = folder / f"{name}.tar", folder / name
        await _kybern(plane, environment, "certs", "master", name, "--out", bundle, "--dir", folder / "etc")
        await _kybern(plane, environment, "join", "master", "--bundle", bundle, *_folders(folder / name))
    try:
        for suffix, home in homes.items():
            for name in ("store", "master"):
                command = *_python(f"{name}.main"), "--config", home / "etc" / f"{name}.yaml"
                await plane.start(f"kybern-{name}{suffix}", *command, environment=environment)
        await plane.answers("/api/v1/namespaces/default/serviceaccounts/default")
        yield plane
    finally:
        await plane.stop()
