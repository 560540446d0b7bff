"""The calls that docker-py makes. They block, so `EngineClient.call` runs them in its threads."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any

from docker import APIClient
from docker.errors import APIError, NotFound
from requests import Response

from node.runtime import pause
from node.runtime.interface import ProcessOptions


def ping(client: APIClient) -> str:
    """The header `Server` of the engine's answer to a ping. docker-py's own `ping` drops the headers."""
    return str(_get_unversioned(client, "/_ping").headers.get("Server", ""))


def version(client: APIClient) -> dict[str, Any]:
    """The versions of the engine and its API."""
    return dict(client.version(api_version=False))


def info(client: APIClient) -> dict[str, Any]:
    """The engine's description, in the engine's newest API: only API 1.46 and later name containerd's socket."""
    return dict(_get_unversioned(client, "/info").json())


def _get_unversioned(client: APIClient, path: str) -> Response:
    response = client.get(client.base_url + path)
    if not response.ok:
        raise APIError(response.reason, response, response.text.strip())
    return response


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


def list_with_sizes(client: APIClient, filters: Mapping[str, Any]) -> list[dict[str, Any]]:
    """All containers that match, running or not, with the sizes of their files."""
    return list(client.containers(all=True, size=True, filters=dict(filters)))


def update(client: APIClient, container_id: str, limits: Mapping[str, Any]) -> None:
    """Change a container's limits."""
    client.update_container(container_id, **limits)


def stats(client: APIClient, container_id: str) -> dict[str, Any]:
    """What a container uses."""
    return dict(client.stats(container_id, stream=False, one_shot=True))


def kill(client: APIClient, container_id: str, signal: str) -> None:
    """Send a signal to a container."""
    client.kill(container_id, signal)


def stop(client: APIClient, container_id: str, grace_seconds: int) -> None:
    """Stop a container, unless it is gone."""
    with contextlib.suppress(NotFound):
        client.stop(container_id, grace_seconds)


def remove(client: APIClient, container_id: str) -> None:
    """Remove a container by force, unless it is gone."""
    with contextlib.suppress(NotFound):
        try:
            client.remove_container(container_id, force=True, v=True)
        except APIError as error:
            # A forced removal has only one conflict: another is in progress. Wait for it.
            if error.status_code != 409:
                raise
            client.wait(container_id, condition="removed")


def describe_image(client: APIClient, reference: str) -> dict[str, Any]:
    """The description of an image that must exist."""
    return dict(client.inspect_image(reference))  # type: ignore[no-untyped-call]


def inspect_image(client: APIClient, reference: str) -> dict[str, Any] | None:
    """An image's description; None if there is no such image."""
    try:
        return describe_image(client, reference)
    except NotFound:
        return None


def ask_registry(client: APIClient, reference: str, credentials: Mapping[str, str]) -> None:
    """Fail unless the registry shows the image to these credentials."""
    # With None in place of empty credentials, docker-py would send the logins of the agent's own user.
    client.inspect_distribution(reference, dict(credentials))  # type: ignore[no-untyped-call]


def rename_image(client: APIClient, current: str, new: str) -> None:
    """Give an image the full name and tag `new` in place of `current`."""
    repository, _, tag = new.rpartition(":")
    client.tag(current, repository, tag)
    client.remove_image(current, noprune=True)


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


def create_exec(
    client: APIClient, container_id: str, command: list[str], tty: bool, stdin: bool, options: ProcessOptions
) -> str:
    """Create a command in a container; returns its id."""
    # containerd sets it too, over the container's own.
    environment = {**({"TERM": "xterm"} if tty else {}), **options.env}
    user = ":".join(map(str, options.user or ()))
    created = client.exec_create(
        container_id,
        command,
        stdin=stdin,
        tty=tty,
        user=user,
        environment=environment or None,
        workdir=options.working_dir or None,
    )
    return str(created["Id"])


def inspect_exec(client: APIClient, exec_id: str) -> dict[str, Any]:
    """A command's description."""
    return dict(client.exec_inspect(exec_id))


def resize_exec(client: APIClient, exec_id: str, width: int, height: int) -> None:
    """Resize a command's terminal."""
    client.exec_resize(exec_id, height=height, width=width)


def resize(client: APIClient, container_id: str, width: int, height: int) -> None:
    """Resize a container's terminal."""
    client.resize(container_id, height=height, width=width)
