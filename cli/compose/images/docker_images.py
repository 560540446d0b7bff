"""Finds the images with which Docker has written the data that a deploy copies into the cluster.

The services keep those images. Otherwise a tag such as `latest` would start a newer version on the old data.
"""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

from cli.compose import naming
from cli.compose.cluster.objects import containers_of, name_of
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.storage import local_docker
from cli.compose.convert.storage.local_docker import DockerError
from cli.compose.images import registry_images
from cli.compose.images.docker_logins import login_for
from cli.compose.mounted import locations_of
from kybern.errors import UserError
from kybern.images import references, registry

_REGISTRY_TIMEOUT = 20.0
_DOCKER_HUB = "registry-1.docker.io"


@dataclass(frozen=True)
class LocalImage:
    """The image that a tag stands for in this computer's Docker.

    `pin` is TAG@DIGEST, and is empty if it is known that no registry has the image.
    """

    service: str
    tag: str
    pin: str = ""
    id: str = ""
    # Why the registry could not be asked whether it has the image. `architecture` is read only in that case.
    doubt: str = ""
    architecture: str = ""


async def of_copied_data(
    converted: ConvertedProject, tags: Mapping[str, str], claims: Collection[str]
) -> list[LocalImage]:
    """Return Docker's images of those services in `tags` that mount one of these claims.

    A service's image is that of its local container, or else the one that Docker has under the service's tag.

    Raises:
        UserError: when Docker runs, and does not tell. The service would otherwise get a newer image.
    """
    users = set()
    for document in (workload.document for workload in converted.workloads):
        users |= {
            name for name, mounts in locations_of(document).items() if {m.claim for m in mounts.values()} & {*claims}
        }
        for container in containers_of(document):
            names = (f"{mount['name']}-{name_of(document)[1]}-0" for mount in container.get("volumeMounts", ()))
            users |= {container["name"]} if any(claim in claims for claim in names) else set()
    try:
        containers = await asyncio.to_thread(local_docker.containers) if users & tags.keys() else []
    except DockerError:
        # If Docker does not answer, `claim_sources.plan_copies` has reported that.
        return []
    found: dict[str, LocalImage] = {}
    for service in sorted(users & tags.keys()):
        if (tag := tags[service]) not in found:
            own = (c for c in containers if naming.label(c.service_in(converted.project)) == service)
            used = next((container.image_id for container in own if _is_same_name(container.image, tag)), "")
            try:
                image = await look_up(LocalImage(service, tag, id=used))
            except DockerError as error:
                raise UserError(f"nothing was changed: Docker does not say which {tag} it has: {error}") from error
            found |= {tag: image} if image.pin or image.id else {}
    return list(found.values())


async def look_up(image: LocalImage) -> LocalImage:
    """Return the image with its pin, after at most one request to its registry. Raises DockerError."""
    source = image.id or image.tag
    names = await asyncio.to_thread(local_docker.repository_digests, source)
    image = replace(image, pin=registry_images.pin_of(image.tag, names))
    if not image.pin:
        return image
    image_id = image.id or next(iter(await asyncio.to_thread(local_docker.image_names, source)), "")
    # containerd's image store lists every image's id as a repository digest, also if it was built here and never
    # pushed. So only the registry can tell whether such a digest can be pulled.
    if not image.pin.endswith(f"@{image_id}"):
        return image
    try:
        return image if await _is_in_registry(references.parse(image.pin)) else replace(image, pin="")
    except (registry.RegistryError, UserError, TimeoutError) as error:
        doubt = str(error) or f"it has not answered within {_REGISTRY_TIMEOUT:g} s"
        return replace(image, doubt=doubt, architecture=await asyncio.to_thread(local_docker.architecture_of, source))


async def _is_in_registry(name: references.Reference) -> bool:
    """Ask the registry whether it has an image.

    `docker manifest inspect` is not used, because it fetches every platform, and Docker Hub counts each as a pull.
    """
    if name.domain == "localhost":
        return False
    login = None
    if auth := await asyncio.to_thread(login_for, name.domain):
        try:
            user, _, password = base64.b64decode(auth).decode().partition(":")
        except ValueError as error:
            raise UserError(f"Docker's login for {name.domain} is damaged") from error
        login = {"username": user, "password": password}
    host = _DOCKER_HUB if name.domain == references.DEFAULT_DOMAIN else name.domain
    async with asyncio.timeout(_REGISTRY_TIMEOUT), registry.connect(f"https://{host}", "", login, name) as repository:
        return await repository.has_image()


def _is_same_name(one: str, other: str) -> bool:
    try:
        return references.parse(one) == references.parse(other)
    except ValueError:
        return False
