"""Runs CNI plugins for Docker's sandboxes; containerd and CRI-O run them themselves.

Each sandbox has a record in `data_dir/cni`, written before the first plugin runs. It holds everything that DEL needs,
so an address is released even after a crash, a reboot or a change of the configuration.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import shutil
import subprocess
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TypeVar
from weakref import WeakValueDictionary

import msgspec
from typing_extensions import override

from kybern import atomic_file, reasons
from kybern.api.syntax.file_names import FileName, below
from kybern.api.types import Pod
from kybern.config.models import DockerRuntime, NodeConfig
from kybern.document import Document
from kybern.formatting import sentence
from kybern.problems import FindingSet
from node.findings import see_log, warning
from node.network.interface import NetworkError, Wiring
from node.network.ipam import parse_address
from node.network.linux.links import POD_INTERFACE
from node.network.pods import bandwidth

log = logging.getLogger(__name__)

_TIMEOUT = 60.0
_CLEANUP_INTERVAL = 30.0
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
# In these versions of the specification, DEL does not get the result of ADD.
_EARLY = ("", "0.1.0", "0.2.0", "0.3.0", "0.3.1")

T = TypeVar("T")


class _Network(msgspec.Struct, rename="camel"):
    name: str
    cni_version: str = ""
    plugins: list[Document] = []


class _Record(msgspec.Struct):
    namespace: str
    # The path contains a process id, which can be reused. DEL must not remove another process's eth0.
    identity: str
    arguments: str
    plugins: list[Document]
    result: Document | None = None
    address: str = ""

    @property
    def alive(self) -> bool:
        try:
            return _identity(Path(self.namespace)) == self.identity
        except OSError:
            return False


def cni_wiring(config: NodeConfig) -> CniWiring | None:
    """The wiring for a node that has to run CNI plugins itself, or None."""
    runtime = config.runtime
    if config.cluster.pod_transport != "cni" or not isinstance(runtime, DockerRuntime):
        return None
    return CniWiring(runtime.cni_conf_dir, runtime.cni_bin_dirs, config.data_dir / "cni")


class CniWiring(Wiring):
    """Reads the configuration for each new sandbox, so a plugin can be installed while the agent runs."""

    def __init__(self, conf_dir: Path, bin_dirs: Sequence[Path], records: Path) -> None:
        self._conf_dir = conf_dir
        self._path = os.pathsep.join(map(str, bin_dirs))
        self._records = records
        # Held by the threads, which outlive a cancelled caller: calls for one sandbox must never overlap.
        self._locks: WeakValueDictionary[str, threading.Lock] = WeakValueDictionary()

    @override
    async def attach(self, sandbox: str, namespace: Path, pod: Pod | None = None) -> str:
        return await self._locked(sandbox, lambda: self._add(sandbox, namespace, pod or Pod()))

    @override
    async def detach(self, sandbox: str) -> None:
        await self._locked(sandbox, lambda: self._delete(sandbox))

    @override
    async def addresses(self) -> Mapping[str, str]:
        return await asyncio.to_thread(lambda: {s: r.address for s, r in self._all().items() if r.address and r.alive})

    async def run(self) -> None:
        """Release the addresses of sandboxes that died or were removed behind our back, until cancelled."""
        findings = FindingSet(after=1.5 * _CLEANUP_INTERVAL)
        while True:
            failures = await self.release_orphans()
            for problem in failures:
                log.warning("%s", problem)
            causes = (f"The addresses of deleted pods are not released: {sentence(text)}." for text in failures[:1])
            findings.replace(warning(reasons.CNI_ADDRESSES_LEAK, cause, see_log()) for cause in causes)
            await asyncio.sleep(_CLEANUP_INTERVAL)

    async def release_orphans(self) -> list[str]:
        """Detach the sandboxes whose namespace is gone; returns the failures."""
        problems = []
        for sandbox in await asyncio.to_thread(lambda: [s for s, r in self._all().items() if not r.alive]):
            try:
                await self.detach(sandbox)
            except NetworkError as error:
                problems.append(str(error))
        return problems

    async def _locked(self, sandbox: str, work: Callable[[], T]) -> T:
        lock = self._locks.setdefault(sandbox, threading.Lock())

        def run() -> T:
            with lock:
                return work()

        try:
            return await asyncio.to_thread(run)
        except (OSError, ValueError) as error:
            raise NetworkError(f"{sandbox}: {error}") from error

    def _add(self, sandbox: str, namespace: Path, pod: Pod) -> str:
        identity, previous = _identity(namespace), self._read(sandbox)
        if previous is not None and previous.address and previous.identity == identity:
            return previous.address
        self._delete(sandbox)
        about = {"NAMESPACE": pod.namespace, "NAME": pod.name, "INFRA_CONTAINER_ID": sandbox, "UID": pod.uid}
        arguments = ";".join(["IgnoreUnknown=1", *(f"K8S_POD_{key}={value}" for key, value in about.items())])
        record = _Record(str(namespace), identity, arguments, _plugins(self._conf_dir, pod))
        self._write(sandbox, record)
        try:
            for plugin in record.plugins:
                record.result = self._call("ADD", sandbox, record, plugin)
            record.address = _address(record.result or {})
        except (OSError, ValueError):
            # A plugin that refuses its configuration refuses DEL too. Keeping the record would then block the pod
            # even after the configuration is corrected.
            for plugin in reversed(record.plugins):
                with suppress(OSError, ValueError):
                    self._call("DEL", sandbox, record, plugin)
            self._file(sandbox).unlink()
            raise
        self._write(sandbox, record)
        return record.address

    def _delete(self, sandbox: str) -> None:
        record = self._read(sandbox)
        if record is not None:
            for plugin in reversed(record.plugins):
                self._call("DEL", sandbox, record, plugin)
        self._file(sandbox).unlink(missing_ok=True)

    def _call(self, command: str, sandbox: str, record: _Record, plugin: Document) -> Document:
        name = plugin["type"]
        program = shutil.which(name, path=self._path)
        if program is None:
            raise OSError(f"the CNI plugin {name} is not installed in {self._path}")
        if record.result is not None and (command == "ADD" or plugin["cniVersion"] not in _EARLY):
            plugin = {**plugin, "prevResult": record.result}
        environment = os.environ | {
            "CNI_COMMAND": command,
            "CNI_CONTAINERID": sandbox,
            "CNI_NETNS": record.namespace if record.alive else "",
            "CNI_IFNAME": POD_INTERFACE,
            "CNI_ARGS": record.arguments,
            "CNI_PATH": self._path,
        }
        stdin = json.dumps(plugin).encode()
        try:
            done = subprocess.run(
                program, input=stdin, env=environment, capture_output=True, timeout=_TIMEOUT, check=False
            )
        except subprocess.TimeoutExpired as error:
            raise OSError(f"the CNI plugin {name} did not finish {command} within {_TIMEOUT:.0f} s") from error
        answer: Document = {}
        with suppress(msgspec.DecodeError):
            answer = msgspec.json.decode(done.stdout, type=Document)
        if done.returncode != 0:
            detail = f"{answer.get('msg') or done.stderr.decode(errors='replace')} {answer.get('details', '')}"
            raise OSError(f"the CNI plugin {name} failed ({command}): {detail.strip()[:1000]}")
        return answer

    def _file(self, sandbox: str) -> Path:
        return below(self._records, FileName(f"{sandbox}.json"))

    def _write(self, sandbox: str, record: _Record) -> None:
        # A plugin's configuration may hold credentials.
        atomic_file.write(self._file(sandbox), msgspec.json.encode(record))

    def _read(self, sandbox: str) -> _Record | None:
        try:
            return msgspec.json.decode(self._file(sandbox).read_bytes(), type=_Record)
        except (FileNotFoundError, msgspec.DecodeError):
            return None

    def _all(self) -> dict[str, _Record]:
        return {file.stem: record for file in self._records.glob("*.json") if (record := self._read(file.stem))}


def _plugins(folder: Path, pod: Pod) -> list[Document]:
    """The input for each plugin of the folder's first configuration file, in order."""
    file = min((p for p in folder.glob("*") if p.suffix in (".conf", ".conflist", ".json")), default=None)
    if file is None:
        raise ValueError(f"pod_transport is cni, but {folder} has no network configuration; install a CNI plugin")
    try:
        document = json.loads(file.read_bytes())
        network = msgspec.convert(document, _Network)
    except (ValueError, msgspec.ValidationError) as error:
        raise ValueError(f"{file} is not a CNI configuration: {error}") from error
    plugins = [
        {**entry, "name": network.name, "cniVersion": network.cni_version} for entry in network.plugins or [document]
    ]
    for plugin in plugins:
        if not isinstance(plugin.get("type"), str) or "/" in plugin["type"]:
            raise ValueError(f"{file}: every plugin needs a `type`, the file name of its program")
        capabilities, limits = plugin.pop("capabilities", None), bandwidth.for_plugin(pod.metadata.annotations)
        if limits and isinstance(capabilities, dict) and capabilities.get("bandwidth"):
            plugin["runtimeConfig"] = {"bandwidth": limits}
    return plugins


def _address(result: Document) -> str:
    # Before version 0.3.0 a result has `ip4` instead of `ips`.
    texts = [entry.get("address", "") for entry in result.get("ips") or ()] + [result.get("ip4", {}).get("ip", "")]
    for text in texts:
        if address := parse_address(text.partition("/")[0]):
            return str(address)
    raise ValueError("the CNI plugins gave the pod no IPv4 address")


def _identity(namespace: Path) -> str:
    return f"{_BOOT_ID.read_text(encoding='ascii').strip()}/{namespace.stat().st_ino}"
