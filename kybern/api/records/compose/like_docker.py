"""The annotation with which a pod asks its node to run containers as Docker does. Pure.

The annotation holds what a Compose file can say and a pod's spec cannot. Tenants write it, and Pod Security does not
read it. So it grants nothing that Pod Security would refuse: a device needs a hostPath volume, a raised limit needs a
capability, a sysctl stands in the pod's spec, and a user's name is subject to `runAsNonRoot`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Literal, get_args

import msgspec
from msgspec import Meta

from kybern.api.types import Node, Pod
from kybern.struct import Frozen

ANNOTATION = "kybern.io/like-docker"
# A node that implements the annotation lists this in `status.declaredFeatures`.
FEATURE = "KybernLikeDocker"
# A pod's annotation with the seconds of `healthcheck.start_period`, during which it does not count as unhealthy.
START_PERIOD = "compose.kybern.io/start-period"
MAX_ANNOTATION_LENGTH = 32 * 1024
MAX_ID = 2**31 - 1
MAX_PIDS = 2**22
MAX_SECONDS = 365 * 86400
UNLIMITED = -1
# The size of /dev/shm under Docker.
SHARED_MEMORY_BYTES = 64 << 20
# The preStop sleep that Compose gives a site: the proxies must learn that the pod ends, and its last requests must
# finish. A node may end a sleep of exactly this length early (`node/agent/pod/draining.py`).
DRAIN_SECONDS = 2

UlimitName = Literal[
    "core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss", "rtprio",
    "rttime", "sigpending", "stack",
]  # fmt: skip
ULIMIT_NAMES: tuple[UlimitName, ...] = get_args(UlimitName)
# The ulimits that protect the node, each with the highest value that any container may set, and the capability that a
# container needs for a higher one.
_GUARDED_ULIMITS = {
    "memlock": (8 * 2**20, "IPC_LOCK"),
    "msgqueue": (819_200, "SYS_RESOURCE"),
    "nice": (0, "SYS_NICE"),
    "nofile": (2**20, "SYS_RESOURCE"),
    "rtprio": (0, "SYS_NICE"),
    "sigpending": (4096, "SYS_RESOURCE"),
}

_Name = Annotated[str, Meta(max_length=256)]
_Path = Annotated[str, Meta(max_length=4096)]
_Id = Annotated[int, Meta(ge=0, le=MAX_ID)]
_Limit = Annotated[int, Meta(ge=UNLIMITED, le=2**63 - 1)]
_Count = Annotated[int, Meta(ge=0, le=MAX_SECONDS)]
DevicePermissions = Literal["r", "w", "m", "rw", "rm", "wm", "rwm"]


class InvalidRequestError(ValueError):
    """The annotation breaks a rule. The message names the field and the rule."""


class _Strict(Frozen, rename="camel", forbid_unknown_fields=True, omit_defaults=True):
    """A struct that refuses unknown fields, since one may be a restriction that a newer client relies on."""


class Ulimit(_Strict):
    """A resource limit of setrlimit(2)."""

    soft: _Limit
    hard: _Limit

    def __post_init__(self) -> None:
        if self.hard != UNLIMITED and not 0 <= self.soft <= self.hard:
            raise ValueError("the soft limit must not exceed the hard limit")


class HealthOptions(_Strict):
    """Changes to the image's HEALTHCHECK. Times are in seconds, and zero keeps the image's value."""

    disabled: bool = False
    interval: _Count = 0
    timeout: _Count = 0
    retries: _Count = 0


class TmpfsOptions(_Strict):
    """The mount options of a memory volume, with Docker's defaults."""

    mode: Annotated[int, Meta(ge=0, le=0o7777)] = 0o1777
    uid: _Id = 0
    gid: _Id = 0
    # Whether programs may be run from the volume. None and False both forbid it; False also says that the pod relies on
    # this.
    executable: bool | None = None


class ContainerRequest(_Strict):
    """The Docker behaviour that one container asks for."""

    # Names in the image's /etc/passwd and /etc/group. The numbers in a securityContext take precedence.
    user: _Name = ""
    group: _Name = ""
    groups: Annotated[tuple[_Name, ...], Meta(max_length=64)] = ()
    # The mount paths of the volumes that are filled with the image's files at that path if they are empty.
    fill: Annotated[tuple[_Path, ...], Meta(max_length=128)] = ()
    health: HealthOptions = HealthOptions()
    ulimits: dict[UlimitName, Ulimit] = {}
    # The most processes that the container may have; 0 means no limit.
    max_pids: Annotated[int, Meta(ge=0, le=MAX_PIDS)] = 0
    # The containers of the pod that this container waits for before each start.
    after: dict[_Name, Literal["started", "ready"]] = {}
    # If set, the node only pulls the image and reports its `ImageFacts`, and does not start the container.
    inspect_only: bool = False


class PodRequest(_Strict):
    """The annotation's value. Containers that it does not name run as in Kubernetes."""

    containers: dict[_Name, ContainerRequest] = {}
    # Mount options, by the name of an emptyDir volume in memory.
    tmpfs: dict[_Name, TmpfsOptions] = {}
    # The hostPath volumes that containers get as devices, by name, each with its permissions.
    devices: dict[_Name, DevicePermissions] = {}


def parse(text: str) -> PodRequest:
    """Read the annotation's value.

    Raises:
        InvalidRequestError: when the value breaks a rule.
    """
    if len(text) > MAX_ANNOTATION_LENGTH:
        raise InvalidRequestError(f"must have at most {MAX_ANNOTATION_LENGTH} characters")
    try:
        return msgspec.json.decode(text, type=PodRequest)
    except (msgspec.DecodeError, UnicodeError) as error:
        raise InvalidRequestError(str(error)[:300]) from error


def of_annotations(annotations: Mapping[str, str]) -> PodRequest:
    """Return the request in the annotations of a pod or a template; an empty request if there is none.

    Raises:
        InvalidRequestError: when the annotation breaks a rule.
    """
    try:
        return parse(annotations[ANNOTATION]) if ANNOTATION in annotations else PodRequest()
    except InvalidRequestError as error:
        raise InvalidRequestError(f"the annotation {ANNOTATION} is not valid: {error}") from error


def is_requested(pod: Pod) -> bool:
    """Return whether a pod has the annotation `kybern.io/like-docker`."""
    return ANNOTATION in pod.metadata.annotations


def is_ignored(pod: Pod, node: Node) -> bool:
    """Return whether a pod has the annotation, but its node's agent or runtime does not implement it."""
    return is_requested(pod) and FEATURE not in node.status.declared_features


def encode(request: PodRequest) -> str:
    """Return the request as the annotation's value. Equal requests give equal texts."""
    return msgspec.json.encode(request, order="deterministic").decode()


def capability_for(name: str, limit: Ulimit) -> str:
    """Return the capability that a container must add to get a limit; empty if every container may have that limit."""
    highest, capability = _GUARDED_ULIMITS.get(name, (0, ""))
    return "" if 0 <= limit.hard <= highest else capability
