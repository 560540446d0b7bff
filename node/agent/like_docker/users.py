"""Looks up the names of users and groups in an image's /etc/passwd and /etc/group. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from kybern.api.records.compose.like_docker import MAX_ID, ContainerRequest
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.api.types.pods import SecurityContext
from node.agent.state.failures import ConfigError
from node.agent.views import replaced


@dataclass(frozen=True, slots=True)
class Ids:
    """The numbers for the names in a request; None where the request has no name."""

    user: int | None = None
    group: int | None = None
    groups: tuple[int, ...] = ()


def resolve(request: ContainerRequest, passwd: str, group_file: str) -> Ids:
    """The ids of a request's names. A user comes with the primary group that the image gives that user.

    Raises:
        ConfigError: when the image lacks a name.
    """
    user = group = None
    if request.user:
        user, group = _ids_of(request.user, passwd, "/etc/passwd", count=2)
    if request.group:
        [group] = _ids_of(request.group, group_file, "/etc/group", count=1)
    return Ids(user, group, tuple(_ids_of(name, group_file, "/etc/group", count=1)[0] for name in request.groups))


def of_text(text: str, passwd: str, group_file: str) -> tuple[int, int]:
    """The ids for `USER` or `USER:GROUP`. As in Docker, a number that /etc/passwd lacks gets the group 0.

    Raises:
        ConfigError: when the files lack a name.
    """
    user, _, group = text.partition(":")
    if is_id(user):
        entries = (line.split(":") for line in passwd.splitlines())
        uid, gid = int(user), next((int(e[3]) for e in entries if e[2:3] == [user] and e[3:] and is_id(e[3])), 0)
    else:
        uid, gid = _ids_of(user, passwd, "/etc/passwd", count=2)
    if group:
        [gid] = [int(group)] if is_id(group) else _ids_of(group, group_file, "/etc/group", count=1)
    return uid, gid


def _ids_of(name: str, text: str, file: str, *, count: int) -> list[int]:
    _, found, rest = f"\n{text}".partition(f"\n{name}:")
    if not found:
        raise ConfigError(f"the image's {file} has no entry for {name!r}")
    ids = rest.partition("\n")[0].split(":", count + 1)[1 : count + 1]
    if len(ids) < count or not all(map(is_id, ids)):
        raise ConfigError(f"the ids of {name!r} in the image's {file} must be from 0 to {MAX_ID}")
    return [int(number) for number in ids]


def is_id(text: str) -> bool:
    """Whether a text is the number of a user or a group."""
    return text.isdecimal() and len(text) <= 10 and int(text) <= MAX_ID


def with_ids(pod: Pod, spec: ContainerSpec, ids: Ids) -> ContainerSpec:
    """A container with the ids in its securityContext, where `runAsNonRoot` applies to them.

    The numbers in the pod take precedence, because admission has checked those.
    """
    own, of_pod = spec.security_context or SecurityContext(), pod.spec.security_context
    user = next((n for n in (own.run_as_user, of_pod.run_as_user) if n is not None), ids.user)
    group = next((n for n in (own.run_as_group, of_pod.run_as_group) if n is not None), ids.group)
    return replaced(spec, security_context=replaced(own, run_as_user=user, run_as_group=group))
