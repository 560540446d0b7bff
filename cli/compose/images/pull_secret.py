"""Gives a project's namespace this computer's logins for the registries of its images.

The namespace's `default` ServiceAccount names the Secret, so no workload changes, and all new pods get it. The Secret
is no part of the project: a rollback must not bring an old password back, and a login outlasts `down`.
"""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Callable, Iterable
from contextlib import suppress

import msgspec

from cli.compose.cluster.objects import ProjectClient
from cli.compose.images.docker_logins import login_for
from cli.compose.ownership import Document
from kybern.api import resources, wellknown
from kybern.formatting import several
from kybern.images import references

NAME = wellknown.COMPOSE_PULL_SECRET
_KEY = ".dockerconfigjson"
_ACCOUNT = "default"


class _Logins(msgspec.Struct):
    auths: dict[str, object] = {}


async def send(client: ProjectClient, images: Iterable[str], tell: Callable[[str], object]) -> list[Document]:
    """Store Docker's logins for these images in the namespace, which must exist. Return new pods' pull secrets.

    Raises:
        UserError: when a login cannot be read.
        StatusError: when the API refuses.
    """
    registries = sorted({registry_of(image) for image in images} - {"", "localhost"})
    logins = {host: {"auth": auth} for host in registries if (auth := await asyncio.to_thread(login_for, host))}
    if not logins:
        tell(f"warning: Docker on this computer has no login for {several(registries) or 'these images'}")
        return []
    secrets = await _store(client, _logins_in(await client.find(("Secret", NAME)) or {}) | logins)
    tell(f"secret/{NAME} has your login for {several(list(logins))}")
    return secrets


async def inherit(client: ProjectClient, secret: Document, tell: Callable[[str], object]) -> list[Document]:
    """Store the logins from the parent project's Secret, and return new pods' pull secrets. Raises StatusError."""
    secrets = await _store(client, _logins_in(secret))
    tell(f"secret/{NAME} copied")
    return secrets


def _logins_in(secret: Document) -> dict[str, object]:
    with suppress(KeyError, ValueError, msgspec.MsgspecError):
        return msgspec.json.decode(base64.b64decode(secret["data"][_KEY]), type=_Logins).auths
    return {}


async def _store(client: ProjectClient, logins: dict[str, object]) -> list[Document]:
    # The ServiceAccount is changed first. A repeated rename skips this step if the Secret exists, so in the other
    # order, an interruption would leave a Secret that no pod gets.
    secrets = await _add_to_account(client)
    secret = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": NAME},
        "type": wellknown.SECRET_TYPE_DOCKER_CONFIG_JSON,
        "data": {_KEY: base64.b64encode(msgspec.json.encode(_Logins(logins))).decode()},
    }
    await client.apply(secret, force=True, manager=NAME)
    return secrets


def registry_of(image: str) -> str:
    """Return the host of an image's registry, or "" if the name is not valid. Pure."""
    try:
        return references.parse(image).domain
    except ValueError:
        return ""


async def _add_to_account(client: ProjectClient) -> list[Document]:
    # This reads the account, and creates it if the namespace is too new to have one.
    empty = {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": _ACCOUNT}}
    account = await client.apply(empty, force=False, manager=NAME)
    secrets = list(account.get("imagePullSecrets", ()))
    if {"name": NAME} not in secrets:
        secrets.append({"name": NAME})
        patch = {"metadata": {"resourceVersion": account["metadata"]["resourceVersion"]}, "imagePullSecrets": secrets}
        await client.api.patch(resources.SERVICE_ACCOUNTS, _ACCOUNT, patch, client.namespace)
    return secrets
