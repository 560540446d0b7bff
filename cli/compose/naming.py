"""Names and labels of the generated objects."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable

from cli.compose.errors import ComposeError
from kybern.api.records.compose import docker_network, like_docker
from kybern.api.records.compose.deploys import history_name
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT

PROJECT = LABEL_COMPOSE_PROJECT
SERVICE = docker_network.SERVICE
# The label that a one-off pod has instead of `SERVICE`, so that no Service selects it.
ONE_OFF = "compose.kybern.io/one-off"
SHARED_NETWORK = docker_network.SHARED_NETWORK
NETWORK = docker_network.NETWORK
ALIAS = "alias.compose.kybern.io/"
START_PERIOD = like_docker.START_PERIOD
# On a task's pods: each `up` runs the task again.
RUNS_AT_UP = "compose.kybern.io/runs-at-up"
# Digest of the files and variables a pod uses, so that it is replaced when they change.
CONTENTS = "compose.kybern.io/contents"
# Ends the name of a config's Secret, because a secret of the file may have the config's name.
CONFIG_SUFFIX = "-config"
# Ends the name of the Secret with a service's variables.
ENVIRONMENT_SUFFIX = "-environment"
# The ends of the names of the Secrets with a project's last deploy, and with those before it.
CURRENT = "current"
PREVIOUS = "previous"
# The key that a deploy has in those Secrets once it has written all of its objects.
APPLIED = "succeeded"

# Leaves room for the suffixes of pods and published Services.
_MAX_LABEL_LENGTH = 50


def label(name: str, max_length: int = _MAX_LABEL_LENGTH) -> str:
    """Convert a name to a DNS label. Long names end in a digest to keep them distinct."""
    text = re.sub(r"[^a-z0-9-]+", "-", name.lower()).strip("-") or "x"
    if not text[0].isalpha():
        text = f"x-{text}"
    if len(text) > max_length:
        text = f"{text[: max_length - 9]}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"
    return text


def labels_of(names: Iterable[str], kind: str) -> dict[str, str]:
    """Return the DNS label of each name. `kind` says in an error what the names belong to.

    Raises:
        ComposeError: when two collide.
    """
    result: dict[str, str] = {}
    owners: dict[str, str] = {}
    for name in names:
        result[name] = label(name)
        if (owner := owners.setdefault(result[name], name)) != name:
            raise ComposeError(f"{kind} {owner} and {name} would both be called {result[name]}", "rename one of them")
    return result


def history_secret(project: str, part: str) -> tuple[str, str]:
    """Return the kind and name of one of the Secrets with a project's history."""
    return "Secret", history_name(project, part)
