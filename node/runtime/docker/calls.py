"""The calls that docker-py makes. They block, so `EngineClient.call` runs them in its threads."""

from __future__ import annotations

import contextlib
from typing import Any

from docker import APIClient
from docker.errors import APIError, NotFound

from node.runtime import pause


def create(client: APIClient, body: dict[str, Any], name: str | None) -> str:
    """Create a container; returns its id."""
    response = client.create_container_from_config(body, name)  # type: ignore[no-untyped-call]
    return str(response["Id"])


def start(client: APIClient, container_id: str) -> None:
    """Start a container."""
    client.start(container_id)


def create_and_start(client: APIClient, body: dict[str, Any], name: str) -> str:
    """Create and start a container; returns its id."""
    container_id = create(client, body, name)
    try:
        client.start(container_id)
        return container_id
    except APIError:
        # It would keep the name.
        with contextlib.suppress(APIError):
            client.remove_container(container_id, force=True, v=True)
        raise


def inspect_image(client: APIClient, reference: str) -> dict[str, Any] | None:
    """An image's description; None if there is no such image."""
    try:
        return dict(client.inspect_image(reference))  # type: ignore[no-untyped-call]
    except APIError as error:
        if error.response is not None and error.response.status_code == 404:
            return None
        raise


def list_images(client: APIClient) -> list[dict[str, Any]]:
    """All images."""
    return list(client.images())


def import_pause(client: APIClient) -> None:
    """Import the sandboxes' image."""
    repository, _, tag = pause.PAUSE_IMAGE.partition(":")
    changes = [f'ENTRYPOINT ["{pause.PAUSE_COMMAND}"]']
    client.import_image_from_data(pause.image_tar(), repository=repository, tag=tag, changes=changes)


def remove_image(client: APIClient, image_id: str) -> None:
    """Remove an image, unless it is gone."""
    inspected = inspect_image(client, image_id)
    if inspected is None:
        return
    # By name, one after the other: the engine refuses an id with several names, and force would take one in use.
    for name in inspected.get("RepoTags") or (image_id,):
        # With containerd's image store, the names include digests, which go together with the last tag.
        with contextlib.suppress(NotFound):
            client.remove_image(name)


def create_exec(client: APIClient, container_id: str, command: list[str], tty: bool, stdin: bool) -> str:
    """Create a command in a container; returns its id."""
    # containerd sets it too, over the container's own.
    environment = ["TERM=xterm"] if tty else None
    return str(client.exec_create(container_id, command, stdin=stdin, tty=tty, environment=environment)["Id"])


def inspect_exec(client: APIClient, exec_id: str) -> dict[str, Any]:
    """A command's description."""
    return dict(client.exec_inspect(exec_id))


def resize_exec(client: APIClient, exec_id: str, width: int, height: int) -> None:
    """Resize a command's terminal."""
    client.exec_resize(exec_id, height=height, width=width)


def resize(client: APIClient, container_id: str, width: int, height: int) -> None:
    """Resize a container's terminal."""
    client.resize(container_id, height=height, width=width)
