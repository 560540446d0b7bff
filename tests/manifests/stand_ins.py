"""Rewrites manifests to run on the lab's busybox. Pure.

A container becomes a web server on its ports. Volumes, environment, users, rights, namespaces and placement stay.
What else must change:

- Probes that need the real program: gRPC and HTTPS ones connect, commands succeed. Hooks and webhooks are left out.
- Secrets, ConfigMaps and storage classes that the real programs or their users would create are made up.
- Devices such as GPUs are not requested, and storage classes get the built-in provisioner.
- Host paths that can be written move into the lab's folder, where the tests can see them.
"""

from __future__ import annotations

import copy
import shlex
from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path

from kybern.document import Document
from tests.manifests.files import WORKLOADS, namespace_of, of_kind, title

IMAGE = "kybern/busybox:1"
# An environment variable with the image that was replaced.
REPLACED = "STANDS_IN_FOR"
# Its work is done by tests.manifests.duties.
LOCAL_PATH = "rancher.io/local-path"
_NOBODY = 65534


def rewritten(documents: Sequence[Document], host: Path) -> list[Document]:
    """`host` is the node's data folder."""
    copies = [copy.deepcopy(d) for d in documents if not d["kind"].endswith("WebhookConfiguration")]
    for workload in of_kind(copies, *WORKLOADS):
        _pod(pod_spec(workload), host, ends=workload["kind"] in ("Job", "CronJob"))
    classes = {claim["spec"].get("storageClassName") for claim in of_kind(copies, "PersistentVolumeClaim")}
    for name in classes - {None, "", "local", *(each["metadata"]["name"] for each in of_kind(copies, "StorageClass"))}:
        copies.append({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": name}})
    for each in of_kind(copies, "StorageClass"):
        if each.get("provisioner") != LOCAL_PATH:
            each.update(provisioner="kybern.io/local", volumeBindingMode="WaitForFirstConsumer")
    for volume in of_kind(copies, "PersistentVolume"):
        if "hostPath" in volume["spec"]:
            volume["spec"]["hostPath"] = moved(volume["spec"]["hostPath"]["path"], host)
    for claim in of_kind(copies, "PersistentVolumeClaim"):
        if "volumeName" in claim["spec"]:
            # It would get the default class, which its volume does not have.
            claim["spec"].setdefault("storageClassName", "")
    return [*_made_up(copies), *copies]


def pod_spec(workload: Document) -> Document:
    spec: Document = workload["spec"]
    for level in ("jobTemplate", "template"):
        spec = spec[level]["spec"] if level in spec else spec
    return spec


def moved(path: str, host: Path) -> Document:
    """A hostPath inside the lab. The node's own logs are in `host/log`."""
    inside = path.removeprefix("/var/") if path.startswith("/var/log") else "host" + path
    return {"path": str(host / inside), "type": "DirectoryOrCreate"}


def _pod(spec: Document, host: Path, *, ends: bool) -> None:
    first = spec.get("initContainers") or []
    containers = [*first, *spec["containers"]]
    for container in containers:
        serves = container.get("restartPolicy") == "Always" if container in first else not ends
        _container(container, serves=serves)
        context = (spec.get("securityContext") or {}) | (container.get("securityContext") or {})
        if context.get("runAsNonRoot") and "runAsUser" not in context:
            # The real image names a user.
            container.setdefault("securityContext", {})["runAsUser"] = _NOBODY
    written = {m["name"] for c in containers for m in c.get("volumeMounts") or () if not m.get("readOnly")}
    for volume in spec.get("volumes") or ():
        path = volume.get("hostPath", {}).get("path")
        if path and (volume["name"] in written or path not in ("/", "/sys", "/proc")):
            volume["hostPath"] = moved(path, host)
    if str(host / "log") in str(spec.get("volumes")):
        # The links in there lead to the lab's paths, not to /var/lib/docker.
        spec["volumes"].append({"name": "lab", "hostPath": {"path": str(host)}})
        for container in containers:
            container.setdefault("volumeMounts", []).append({"name": "lab", "mountPath": str(host), "readOnly": True})


def _container(container: Document, *, serves: bool) -> None:
    declared = [port for port in container.get("ports") or () if port.get("protocol", "TCP") == "TCP"]
    named = {port.get("name"): port["containerPort"] for port in declared}
    ports, paths = {port["containerPort"] for port in declared}, {"/"}
    for probe in filter(None, map(container.get, ("startupProbe", "livenessProbe", "readinessProbe"))):
        probe.pop("initialDelaySeconds", None)
        if "exec" in probe:
            probe["exec"] = {"command": ["true"]}
            continue
        how = next(how for how in ("httpGet", "tcpSocket", "grpc") if how in probe)
        ports.add(named.get(probe[how]["port"], probe[how]["port"]))
        paths.add(probe[how].get("path", "/").partition("?")[0])
        if how == "grpc" or probe[how].get("scheme") == "HTTPS":
            probe["tcpSocket"] = {"port": probe.pop(how)["port"]}
    # Writable for every user, also with a read-only root.
    folders = [shlex.quote(f"/dev/shm/{container['name']}/{path}") for path in sorted(paths)]
    script = [f"mkdir -p {folder}; hostname > {folder}/index.html" for folder in folders]
    script += [f"httpd -p {port} -h {folders[0]}" for port in sorted(ports)]
    script += ["trap 'exit 0' TERM", "echo serving", "sleep 86400 & wait"]
    container["env"] = [*(container.get("env") or ()), {"name": REPLACED, "value": container["image"]}]
    # The arguments stay; the shell ignores them.
    command = ["/bin/sh", "-c", "\n".join(script) if serves else "true"]
    container.update(image=IMAGE, imagePullPolicy="Never", command=command)
    container.pop("lifecycle", None)
    for amounts in filter(None, (container.get("resources") or {}).values()):
        for device in [name for name in amounts if "/" in name]:
            del amounts[device]


def _made_up(documents: Sequence[Document]) -> Iterator[Document]:
    keys: dict[tuple[str, str, str], set[str]] = defaultdict(set)
    for workload in of_kind(documents, *WORKLOADS):
        for kind, reference in _references(pod_spec(workload)):
            if not reference.get("optional"):
                name = reference.get("secretName") or reference["name"]
                entries = (reference, *reference.get("items", ()))
                keys[kind, namespace_of(workload), name] |= {entry["key"] for entry in entries if "key" in entry}
    present = set(map(title, documents))
    for (kind, namespace, name), data_keys in keys.items():
        stand_in: Document = {"apiVersion": "v1", "kind": kind, "metadata": {"namespace": namespace, "name": name}}
        if title(stand_in) not in present and name != "kube-root-ca.crt":
            yield stand_in | {"data": dict.fromkeys(data_keys, "bm9uZQ==")}


def _references(part: object) -> Iterator[tuple[str, Document]]:
    if isinstance(part, list):
        for each in part:
            yield from _references(each)
    elif isinstance(part, dict):
        for key, value in part.items():
            if key in ("secret", "secretRef", "secretKeyRef"):
                yield "Secret", value
            elif key in ("configMap", "configMapRef", "configMapKeyRef"):
                yield "ConfigMap", value
            else:
                yield from _references(value)
