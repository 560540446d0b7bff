"""The annotation that asks for optional parts of Docker's behaviour, without which a pod still runs. Pure.

Masters and nodes refuse unknown fields of `kybern.io/like-docker`. This second annotation ignores unknown fields, so
that a newer client can use it on an older cluster. For files, `init` and groups, the pod's spec has a fallback. It
applies only to the containers that `kybern.io/like-docker` names, and it grants no privilege.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated

import msgspec
from msgspec import Meta

from kybern.api.records.compose.like_docker import MAX_ID, InvalidRequestError
from kybern.struct import Frozen

ANNOTATION = "kybern.io/docker-extras"
# A node that implements the annotation lists this in `status.declaredFeatures`.
FEATURE = "KybernDockerExtras"

CPUSET = r"[0-9]{1,4}(-[0-9]{1,4})?(,[0-9]{1,4}(-[0-9]{1,4})?)*"
DOMAINNAME = r"[A-Za-z0-9_.-]{1,64}"

_Id = Annotated[int, Meta(ge=0, le=MAX_ID)]


class Owner(Frozen, omit_defaults=True):
    """The user and group that own a file."""

    uid: _Id = 0
    gid: _Id = 0
    # Whether the container's user becomes the owner instead, if that user could not otherwise use the file.
    yields: bool = False


class ContainerExtras(Frozen, rename="camel", omit_defaults=True):
    """What Docker keeps apart for each container. It only takes away from what the pod's spec gives."""

    # The processors on which the container runs, such as `0-2,5`. Without it, it runs on all.
    cpuset: Annotated[str, Meta(pattern=rf"\A({CPUSET})?\Z", max_length=1024)] = ""
    # Those of the pod's `supplementalGroups` that are meant for its other containers.
    foreign_groups: tuple[_Id, ...] = ()


class FileAttributes(Frozen, omit_defaults=True):
    """The mode and the owner of a file or folder.

    The mode is limited to 0o777, so that a tenant cannot put a set-user-ID program on a node.
    """

    mode: Annotated[int, Meta(ge=0, le=0o777)]
    owner: Owner = Owner()


class Hook(Frozen, rename="camel", omit_defaults=True):
    """A command that runs in a container. In its words and values, `$(NAME)` is a variable of the container."""

    command: Annotated[tuple[str, ...], Meta(min_length=1)]
    # `USER` or `USER:GROUP`, each a name or a number. `runAsNonRoot` applies to it.
    user: Annotated[str, Meta(max_length=512)] = ""
    environment: dict[str, str] = {}
    working_dir: str = ""


class Extras(Frozen, rename="camel", omit_defaults=True):
    """The annotation's value: the optional behaviour of Docker that a pod asks for."""

    # The attributes of files, by the name of a configMap or secret volume and then by the path in it.
    files: dict[str, dict[str, FileAttributes]] = {}
    # The containers that get an init program as process 1. The fallback in the pod's spec is `shareProcessNamespace`.
    init: tuple[str, ...] = ()
    # By container, the owner that was given to the files from the user's project folder. Nodes ignore this; later
    # deploys read it to choose the same owner again.
    checkout_owners: dict[str, Owner] = {}
    containers: dict[str, ContainerExtras] = {}
    # The NIS domain name, which also completes the pod's host name in /etc/hosts.
    domainname: Annotated[str, Meta(pattern=rf"\A({DOMAINNAME})?\Z")] = ""
    # Whether a container with `inspectOnly` also reports its `ImageUser`, for which the node may read /etc/passwd.
    reports_user: bool = False
    # By container, the commands that follow its hook `postStart` or `preStop`, which is a sleep of 0 s if the container
    # needs no other. Without that hook they do not run, so a copy of the pod that drops `lifecycle` drops them too.
    post_start: dict[str, tuple[Hook, ...]] = {}
    pre_stop: dict[str, tuple[Hook, ...]] = {}


def parse(text: str) -> Extras:
    """Read the annotation's value.

    Raises:
        InvalidRequestError: when the annotation breaks a rule.
    """
    try:
        return msgspec.json.decode(text, type=Extras)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise InvalidRequestError(str(error)[:300]) from error


def of_annotations(annotations: Mapping[str, str]) -> Extras:
    """Parse the annotation of a pod or a pod template, if it has one. Raise InvalidRequestError if it is invalid."""
    try:
        return parse(annotations.get(ANNOTATION, "{}"))
    except InvalidRequestError as error:
        raise InvalidRequestError(f"the annotation {ANNOTATION} is not valid: {error}") from error


def annotations_of(extras: Extras) -> dict[str, str]:
    """Return the annotation for `extras` as a mapping, which is empty if nothing is asked for.

    Equal values give equal texts.
    """
    return {} if extras == Extras() else {ANNOTATION: msgspec.json.encode(extras, order="deterministic").decode()}
