"""Reads what `docker login` has stored on this computer: in Docker's config.json, or with a credential helper."""

from __future__ import annotations

import base64
import json
import os
from pathlib import Path

import msgspec

from kybern.command import CommandError, run
from kybern.errors import UserError
from kybern.images.references import DEFAULT_DOMAIN

# Docker keeps the login of Docker Hub under this name.
_DOCKER_HUB = "https://index.docker.io/v1/"
_IDENTITY_TOKEN = "<token>"  # noqa: S105 - a helper's user name for such a token


class _Entry(msgspec.Struct):
    auth: str = ""
    identitytoken: str = ""


class _Config(msgspec.Struct, rename="camel"):
    auths: dict[str, _Entry] | None = None
    creds_store: str = ""
    cred_helpers: dict[str, str] | None = None


class _HelperAnswer(msgspec.Struct, rename="pascal"):
    username: str = ""
    secret: str = ""


def login_for(registry: str) -> str:
    """Return Docker's login for a registry as `USER:PASSWORD` in base64, or "" if it has none. Blocks.

    Raises:
        UserError: when the login cannot be read, or nodes cannot use it.
    """
    path = Path(os.environ.get("DOCKER_CONFIG") or Path.home() / ".docker") / "config.json"
    try:
        data = path.read_bytes()
        config = msgspec.convert(json.loads(data) if data.strip() else {}, _Config)
    except FileNotFoundError:
        return ""
    except (OSError, ValueError, msgspec.MsgspecError) as error:
        raise UserError(f"cannot read Docker's logins in {path}: {error}") from error
    server = _DOCKER_HUB if registry == DEFAULT_DOMAIN else registry
    if helper := (config.cred_helpers or {}).get(server, config.creds_store):
        entry = _from_helper(f"docker-credential-{helper}", server)
    else:
        auths = config.auths or {}
        entry = auths.get(server) or next((auths[key] for key in auths if _host(key) == _host(server)), _Entry())
    if entry.identitytoken:
        text = f"Docker's login for {registry} is an identity token, which nodes cannot use"
        raise UserError(text, "log in with a user name and a password or an access token")
    return entry.auth


def _from_helper(program: str, server: str) -> _Entry:
    problem = f"cannot get Docker's login for {server} from {program}"
    try:
        result = run([program, "get"], stdin=server, check=False)
        if result.returncode == 0:
            answer = msgspec.json.decode(result.stdout, type=_HelperAnswer)
        elif "credentials not found" in (said := f"{result.stdout} {result.stderr}".strip()):
            return _Entry()
        else:
            raise UserError(f"{problem}: {said}")
    except (CommandError, msgspec.MsgspecError) as error:
        raise UserError(f"{problem}: {error}") from error
    if answer.username == _IDENTITY_TOKEN:
        return _Entry(identitytoken=answer.secret)
    return _Entry(base64.b64encode(f"{answer.username}:{answer.secret}".encode()).decode() if answer.secret else "")


def _host(server: str) -> str:
    return (server.partition("://")[2] or server).partition("/")[0]
