"""The pods that these tests run."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

from kybern.document import Document

BUSYBOX, HELLO = "kybern/busybox:1", "kybern/hello:1"
WAIT = "trap 'exit 0' TERM; sleep 100000 & wait"
_PROGRAM = Path(__file__).with_name("in_pod.py")


def container(script: str = WAIT, name: str = "main", **fields: Any) -> Document:
    return {"name": name, "image": BUSYBOX, "command": ["/bin/sh", "-c", script], **fields}


def pod(*containers: Document, **fields: Any) -> Document:
    """A pod's spec; without containers, it has one that waits."""
    return {"containers": list(containers) or [container()], "terminationGracePeriodSeconds": 2, **fields}


def template(spec: Document | None = None) -> Document:
    return {"metadata": {"labels": {"app": "web"}}, "spec": spec or pod()}


def with_volume(spec: Document, **source: Any) -> Document:
    """The same pod with one more volume, at /v in its first container."""
    first, *others = spec["containers"]
    first = {**first, "volumeMounts": [*first.get("volumeMounts", ()), {"name": "v", "mountPath": "/v"}]}
    return {**spec, "containers": [first, *others], "volumes": [*spec.get("volumes", ()), {"name": "v", **source}]}


def python_pod(*words: str, **fields: Any) -> Document:
    """A pod that runs in_pod.py, with these fields in its container.

    BusyBox has neither TLS nor gRPC, so the pod mounts the machine's Python, which a lab's nodes share.
    """
    paths = sorted(filter(lambda path: Path(path).exists(), {"/usr", "/lib", "/lib64", sys.base_prefix, sys.prefix}))
    places = dict(enumerate([*paths, str(_PROGRAM)]))
    mounts = [{"name": f"host{n}", "mountPath": path, "readOnly": True} for n, path in places.items()]
    command = [sys.executable, "-I", "-u", str(_PROGRAM), *words]
    volumes = [{"name": f"host{n}", "hostPath": {"path": path}} for n, path in places.items()]
    return pod(container(command=command, volumeMounts=mounts, **fields), volumes=volumes)


def listening(port: int) -> Document:
    """A probe that succeeds once a port is open."""
    return {"tcpSocket": {"port": port}, "periodSeconds": 1, "timeoutSeconds": 10}
