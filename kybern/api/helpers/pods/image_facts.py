"""What a node reports about an image, in the status of a container that asks for `inspectOnly`. Pure."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta

from kybern.struct import Frozen

# The reason of the container's waiting state, whose message holds the facts.
REASON = "ImageInspected"
# Together, these bounds keep the facts within the length of a status message.
MAX_VOLUMES = 32
MAX_VOLUMES_LENGTH = 2000
MAX_PORTS = 100
MAX_DIGEST_LENGTH = 71

Protocol = Literal["TCP", "UDP", "SCTP"]
_Port = tuple[Annotated[int, Meta(ge=1, le=65535)], Protocol]
_Path = Annotated[str, Meta(max_length=MAX_VOLUMES_LENGTH, pattern="^/")]


class ImageFacts(Frozen, rename="camel", omit_defaults=True):
    """An image's `VOLUME` and `EXPOSE`, and whether it has a `HEALTHCHECK`."""

    volumes: Annotated[tuple[_Path, ...], Meta(max_length=MAX_VOLUMES)] = ()
    ports: Annotated[tuple[_Port, ...], Meta(max_length=MAX_PORTS)] = ()
    has_health_check: bool = False
    # The digest by which its registry knows it. Legacy (0.3.0): its agents report none.
    digest: Annotated[str, Meta(max_length=MAX_DIGEST_LENGTH)] = ""


class ImageStart(Frozen, omit_defaults=True):
    """An image's `ENTRYPOINT` and `CMD`. They stand beside the facts in the message, if there is room."""

    entrypoint: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()
