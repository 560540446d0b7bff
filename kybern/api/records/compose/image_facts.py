"""The facts that a node reports about an image, in the status of a container with `inspectOnly`. Pure."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from kybern.api.records.compose.like_docker import MAX_ID
from kybern.struct import Frozen

# The reason of the container's waiting state, whose message holds the facts.
REASON = "ImageInspected"
# Together, these bounds keep the facts within the length of a status message.
MAX_VOLUMES = 32
MAX_VOLUMES_LENGTH = 2000
MAX_PORTS = 100
MAX_DIGEST_LENGTH = 71
MAX_PLATFORM_LENGTH = 41

Protocol = Literal["TCP", "UDP", "SCTP"]
_Port = tuple[Annotated[int, Meta(ge=1, le=65535)], Protocol]
_Path = Annotated[str, Meta(max_length=MAX_VOLUMES_LENGTH, pattern="^/")]


class ImageFacts(Frozen, rename="camel", omit_defaults=True):
    """An image's `VOLUME` and `EXPOSE`, and whether it has a `HEALTHCHECK`."""

    volumes: Annotated[tuple[_Path, ...], Meta(max_length=MAX_VOLUMES)] = ()
    ports: Annotated[tuple[_Port, ...], Meta(max_length=MAX_PORTS)] = ()
    has_health_check: bool = False
    # The image's digest in its registry.
    digest: Annotated[str, Meta(max_length=MAX_DIGEST_LENGTH)] = ""


class ImagePlatform(Frozen, omit_defaults=True):
    """The platforms of the image and of the node, which decide whether the node can run the image.

    These fields are in the same message as the `ImageFacts`, but are not recorded on any workload.
    """

    # The platform of the image variant that the node has pulled, such as `linux/arm64`.
    platform: Annotated[str, Meta(max_length=MAX_PLATFORM_LENGTH)] = ""
    # The node's own architecture, and those that it emulates.
    node: Annotated[str, Meta(max_length=MAX_PLATFORM_LENGTH)] = ""
    emulated: tuple[str, ...] = ()


class ImageUser(Frozen, omit_defaults=True):
    """The user as which the container would start.

    It is reported with the `ImageFacts` if the pod has `reportsUser`.
    """

    uid: Annotated[int, Meta(ge=0, le=MAX_ID)] | None = None


class ImageStart(Frozen, omit_defaults=True):
    """An image's `ENTRYPOINT` and `CMD`. They are reported with the `ImageFacts` if the message has room for them."""

    entrypoint: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()
