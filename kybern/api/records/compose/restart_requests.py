"""The annotation with which `kybern compose restart` asks a node to restart containers within their pod. Pure.

It names runs of containers by their ids, so a request is carried out once, whoever reads it again, and a pod template
cannot hold one. A node looks for the ids only among the pod's own containers, and only if the pod has the annotation
`kybern.io/like-docker`. Whoever may write it may also delete the pod, or change its image.
"""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from kybern.api.records.compose import like_docker
from kybern.api.types import Pod
from kybern.struct import Frozen

ANNOTATION: Final = "kybern.io/restart-request"
# The reason in the state of a container that its node has stopped for a request. Its exit code tells of no failure.
RESTARTED: Final = "Restarted"
_MAX_LENGTH = 8 * 1024


class RestartRequest(Frozen, rename="camel", omit_defaults=True):
    """The annotation's value."""

    # As `containerID` in the pod's status.
    containers: tuple[str, ...] = ()
    # If it is set, the containers get at most this many seconds to end, instead of their grace period.
    grace_seconds: Annotated[int, msgspec.Meta(ge=0, le=like_docker.MAX_SECONDS)] | None = None


def of_pod(pod: Pod) -> RestartRequest:
    """Return a pod's request, which names no container if it is missing or not valid."""
    text = pod.metadata.annotations.get(ANNOTATION, "")
    if not text or len(text) > _MAX_LENGTH or not like_docker.is_requested(pod):
        return RestartRequest()
    try:
        return msgspec.json.decode(text, type=RestartRequest)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return RestartRequest()


def is_pending(pod: Pod) -> bool:
    """Return whether a pod's status still shows a container that is to be restarted."""
    named = of_pod(pod).containers
    return any(status.container_id in named for status in pod.status.container_statuses)
