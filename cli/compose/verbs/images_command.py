"""`kybern compose images`: lists the image of each container."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import msgspec

from cli.compose.cluster.objects import ProjectClient
from cli.compose.verbs.containers import Container, containers
from kybern.api.errors import Reason, StatusError
from kybern.api.wellknown import LABEL_ARCH
from kybern.document import Document


class Image(msgspec.Struct, frozen=True, rename="pascal"):
    """The image of one container, with the field names of `docker compose images --format json`."""

    # `id` is the image's digest. The platform and the size are empty for a user who may not list the nodes.
    id: str = msgspec.field(name="ID")
    container_name: str
    repository: str
    tag: str
    platform: str
    size: int


async def images(client: ProjectClient, services: Sequence[str]) -> list[Image]:
    """Return the images of the containers of these services, or of all. Raises StatusError."""
    found, nodes = await asyncio.gather(containers(client), _nodes(client))
    chosen = (each for each in found if not each.one_off and (not services or each.service in services))
    return [_image_of(each, nodes.get(each.node)) for each in chosen]


async def _nodes(client: ProjectClient) -> dict[str, Document]:
    try:
        return {each["metadata"]["name"]: dict(each) for each in await ProjectClient(client.api, "", "").all("Node")}
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        return {}


def _image_of(container: Container, node: Document | None) -> Image:
    name, _, pinned = container.image.partition("@")
    repository, _, tag = name.rpartition(":") if ":" in name.rpartition("/")[2] else (name, "", "latest")
    digest = pinned or container.image_id.rpartition("@")[2].rpartition("//")[2]
    if node is None:
        return Image(digest, container.name, repository, tag, "", 0)
    spellings = (name, f"/{name}", f"@{digest}")
    stored = (each for each in node["status"].get("images", ()) if any(n.endswith(spellings) for n in each["names"]))
    size = next((each.get("sizeBytes", 0) for each in stored), 0)
    return Image(digest, container.name, repository, tag, f"linux/{node['metadata']['labels'].get(LABEL_ARCH)}", size)
