"""Provisions local volumes for a whole agent, and starts pods on them."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Any

from kybern.api import resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, SELECTED_NODE
from kybern.api.records.nodes.volume_faults import fault_of
from kybern.findings import Finding
from master.explain import faults_in_messages
from master.explain.kinds.volumes import finding_of
from tests.unit.node.agent.bench import Bench, container
from tests.unit.node.volumes.reclaimable import volume


def provision(node: Bench, root: Path, name: str = "data", /, mode: str = "ReadWriteOnce", **more: Any) -> Path:
    """A bound claim and its volume, as the controller makes them for a first pod; returns the directory."""
    path = root / f"pv-{name}_default_{name}"
    metadata = {"name": name, "namespace": "default", "annotations": more.pop("annotations", {SELECTED_NODE: "n"})}
    spec = {"volumeName": f"pv-{name}", "accessModes": [mode]}
    claim = node.client.put(
        PERSISTENT_VOLUME_CLAIMS, {"metadata": metadata, "spec": spec, "status": {"phase": "Bound"}}
    )
    reference = {"namespace": "default", "name": name, "uid": claim["metadata"]["uid"]}
    document = volume(f"pv-{name}", path, claimRef=reference, **more)
    node.client.put(PERSISTENT_VOLUMES, {**document, "status": {"phase": "Bound"}})
    return path


def use(
    node: Bench, name: str, claim: str = "data", *, read_only: bool = False, sub_path: str = "", **spec: Any
) -> None:
    source = {"name": "v", "persistentVolumeClaim": {"claimName": claim, "readOnly": read_only}}
    mounts = [{"name": "v", "mountPath": "/data", "subPath": sub_path}]
    node.pod(name, containers=[container(volumeMounts=mounts)], volumes=[source], **spec)


async def start(node: Bench) -> None:
    node.start()
    await asyncio.sleep(5)


async def refusal(node: Bench, name: str) -> str:
    """Why a pod still has no running container after many tries; its event and its status say the same."""
    await asyncio.sleep(40)
    assert not await node.containers(name)
    message: str = node.entry(name)["state"]["waiting"]["message"]
    events = node.client.all(resources.EVENTS)
    assert message in [e["message"] for e in events if e["reason"] == "FailedMount"]
    return message


def volume_problem(node: Bench, message: str) -> Finding:
    """What `kybern why` makes of the event; the message alone must give the same."""
    event = next(e for e in node.client.all(resources.EVENTS) if e["message"] == message)
    fault = fault_of(event["metadata"]["annotations"])
    assert fault is not None
    assert fault == faults_in_messages.volume_fault(message)
    return finding_of(fault)


async def accept(node: Bench, message: str) -> None:
    """Do what `kybern why` suggests."""
    finding = volume_problem(node, message)
    assert message.endswith(finding.next.command)
    *_, name, _, annotation = finding.next.command.split()
    key, value = annotation.split("=")
    await node.client.patch(PERSISTENT_VOLUMES, name, {"metadata": {"annotations": {key: value}}})


async def runs(node: Bench, name: str) -> None:
    await node.until(lambda: "running" in node.entry(name).get("state", {}), 400)


def make_local(node: Bench, path: Path, name: str = "data") -> None:
    """Turn a claim's volume into a static `local` one at a path."""
    document = node.client.read(PERSISTENT_VOLUMES, f"pv-{name}") or {}
    del document["spec"]["hostPath"], document["metadata"]["annotations"]
    document["spec"]["local"] = {"path": str(path)}
    node.client.put(PERSISTENT_VOLUMES, document)
