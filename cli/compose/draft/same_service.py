"""Tells whether a workload that an older Kybern converted still matches the Compose file. Pure.

A newer Kybern generates other manifests from the same file, and that alone must not replace a service's pods.
`unchanged.py` calls `is_same` for a workload whose deploy has recorded no digests of its input, and `container_data.py`
for one that may have data in its container. Mounts and settings are reduced to a form in which the differences between
versions of Kybern disappear, and are then compared.
"""

from __future__ import annotations

import base64
import copy
from collections.abc import Mapping
from typing import Any

from cli.compose import naming
from cli.compose.cluster.objects import CLAIM, RESOURCES, ObjectName, containers_of, references
from cli.compose.convert.converted import Workload
from cli.compose.convert.service import anonymous, behind_ingress, overlap, variables
from cli.compose.convert.service.pod_builder import HIDDEN
from cli.compose.convert.storage.copies import without_attributes
from cli.compose.mounted import COPY_PREFIX
from cli.compose.ownership import Document
from kybern.api.helpers.sysctls import DOCKER_SYSCTLS
from kybern.api.records.compose import like_docker
from kybern.api.records.compose.hidden_commands import PREFIX
from kybern.struct import replace

Objects = Mapping[ObjectName, Document]

_NOT_FROM_THE_FILE = ("kybern.io/", "compose.kybern.io/", "kubectl.kubernetes.io/")

# Stored (0.2.0): it kept the digest of a built image in this annotation, and lacked Docker's defaults.
_IMAGE_DIGEST = "compose.kybern.io/image"


def is_legacy(workload: Document) -> bool:
    """Return whether a workload lacks the `like_docker` annotation. Stored (0.2.0): it did not write that."""
    return like_docker.ANNOTATION not in _annotations(workload)


def is_same(present: Document, stored: Objects, desired: Workload, objects: Objects) -> bool:
    """Return whether a running workload equals a newly converted one, apart from what older versions left out.

    `stored` and `objects` have the ConfigMaps and Secrets of each. The number of replicas is ignored, and so is a
    digest that only one of them adds to a registry's tag.
    """
    # Few deploys reach this code, and these modules are slow to import.
    from kybern.api.codec.pruning import prune  # noqa: PLC0415
    from kybern.api.defaults import apply_defaults  # noqa: PLC0415
    from kybern.api.schema import load  # noqa: PLC0415

    new = overlap.as_stop_first(desired.document, present)
    prune(load(RESOURCES[new["kind"]]), new)
    apply_defaults(RESOURCES[new["kind"]], new)
    images = {container["name"]: container["image"] for container in containers_of(present)}
    for container in containers_of(new):
        running = images.get(container["name"], "")
        if not running.startswith("localhost/") and _tag_or_pin(running, container["image"]):
            container["image"] = running
    if is_legacy(present):
        digests = {_annotations(present).get(_IMAGE_DIGEST, ""), containers_of(new)[0]["image"].partition("@")[2]}
        if len(digests - {""}) > 1:
            return False
    annotations = new["spec"]["template"]["metadata"].get("annotations", {})
    annotations |= with_hidden_of(annotations, _annotations(present))
    mounted, asked = _mounts(present, stored), _mounts(new, objects)
    left_out = _may_be_left_out(desired, with_folders=is_legacy(present)) - mounted.keys()
    if mounted != {path: source for path, source in asked.items() if path not in left_out}:
        return False
    return _settings(present, stored, legacy=is_legacy(present)) == _settings(new, objects, legacy=is_legacy(present))


def _tag_or_pin(one: str, other: str) -> bool:
    return one.startswith(f"{other}@") or other.startswith(f"{one}@")


def user_annotations(metadata: Document) -> dict[str, str]:
    """Return the annotations that come from `labels` in the Compose file, without Kybern's and kubectl's own."""
    return {k: text for k, text in metadata.get("annotations", {}).items() if not k.startswith(_NOT_FROM_THE_FILE)}


def with_hidden_of(annotations: Mapping[str, str], earlier: Mapping[str, str]) -> dict[str, str]:
    """Return annotations in which each hidden value counts as the `earlier` one, which older versions did not hide."""
    return {key: earlier.get(key, text) if text == HIDDEN else text for key, text in annotations.items()}


def _annotations(workload: Document) -> dict[str, str]:
    return dict(workload["spec"]["template"]["metadata"].get("annotations", {}))


def _volume_mounts(workload: Document) -> list[tuple[Document, Document]]:
    volumes = {volume["name"]: volume for volume in workload["spec"]["template"]["spec"].get("volumes", ())}
    mounts = (mount for container in containers_of(workload) for mount in container.get("volumeMounts", ()))
    return [(mount, volumes.get(mount["name"], {})) for mount in mounts]


def _may_be_left_out(desired: Workload, *, with_folders: bool) -> set[str]:
    paths = set()
    for mount, volume in _volume_mounts(desired.document):
        items = (volume.get("configMap") or volume.get("secret") or {}).get("items", ())
        is_folder = mount["mountPath"] in desired.binds and all(item["path"] != mount.get("subPath") for item in items)
        if mount["name"].startswith(anonymous.PREFIX) or (with_folders and is_folder):
            paths.add(mount["mountPath"])
    return paths


def _mounts(workload: Document, objects: Objects) -> dict[str, object]:
    """Return what is mounted at each path.

    Copies of files are compared by content, as versions name them differently.
    """
    sources: dict[str, object] = {}
    for mount, volume in _volume_mounts(workload):
        name = next(references(volume), None)
        if name in objects and name is not None and name[0] != CLAIM:
            sources[mount["mountPath"]] = sorted(contents(objects[name]).values())
        elif name is not None and name[1].startswith(COPY_PREFIX):
            sources[mount["mountPath"]] = (without_attributes(name[1]), {**mount, "name": ""})
        else:
            source = volume.get("hostPath", {}).get("path") or {**volume, "name": ""}
            sources[mount["mountPath"]] = (source, {**mount, "name": ""})
    return sources


def contents(document: Document) -> dict[str, bytes]:
    """Return the decoded files of a ConfigMap or a Secret, by key."""
    decode = base64.b64decode if document["kind"] == "Secret" else str.encode
    binary = {key: base64.b64decode(text) for key, text in document.get("binaryData", {}).items()}
    return binary | {key: decode(text) for key, text in document.get("data", {}).items()}


def _settings(workload: Document, objects: Objects, *, legacy: bool) -> object:
    """Return the pod settings of a workload, without its mounts, in a form that can be compared across versions."""
    template = copy.deepcopy(workload["spec"]["template"])
    pod = template["spec"]
    pod.pop("volumes", None)
    behind_ingress.undo(pod)
    for container in pod["containers"]:
        container.pop("volumeMounts", None)
        # Only host ports are compared. Other container ports have no effect, and may come from the image.
        container["ports"] = [port for port in container.get("ports", ()) if port.get("hostPort")]
        values = {entry["name"]: _value(entry, objects) for entry in container.get("env", ())}
        hidden = {name: value for name, value in values.items() if name.startswith(PREFIX) and isinstance(value, bytes)}
        variables.reveal(container, hidden)
        container["env"] = {name: value for name, value in values.items() if name not in hidden}
    networks = {key for key in template["metadata"].get("labels", {}) if key.startswith((naming.NETWORK, naming.ALIAS))}
    labels = user_annotations(template["metadata"])
    if legacy:
        _drop_dockers_defaults(pod)
    request = like_docker.of_annotations({} if legacy else _annotations(workload))
    request = replace(request, containers={name: replace(each, fill=()) for name, each in request.containers.items()})
    return networks, labels, pod, request


def _drop_dockers_defaults(pod: dict[str, Any]) -> None:
    pod.pop("terminationGracePeriodSeconds", None)
    # Only a StatefulSet has this field, which repeats `hostname`.
    pod.pop("hostnameOverride", None)
    context = pod.setdefault("securityContext", {})
    context.pop("seccompProfile", None)
    context["sysctls"] = [s for s in context.get("sysctls", ()) if DOCKER_SYSCTLS.get(s["name"]) != s["value"]]
    for container in pod["containers"]:
        container.pop("imagePullPolicy", None)
        container.get("readinessProbe", {}).pop("periodSeconds", None)
        if container["image"].startswith("localhost/"):
            container["image"] = container["image"].partition("@")[0]


def _value(variable: Document, objects: Objects) -> object:
    """Return a variable's value, also if it is in a Secret. Versions differ in which variables they put there."""
    reference = variable.get("valueFrom", {}).get("secretKeyRef")
    if reference is not None and (secret := objects.get(("Secret", reference["name"]))) is not None:
        return contents(secret).get(reference["key"])
    return variable.get("valueFrom") or variable.get("value", "").replace("$$", "$").encode()
