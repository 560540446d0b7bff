"""`kybern compose exec`. Kubernetes' exec takes no user, folder or variables, so programs of the image set them.

`execute` picks a running container of the service, and wraps the command in `env` and `sh` as needed. For `--user`, it
looks the user up in the container's /etc/passwd. If the container runs as root, it then tries programs such as
`setpriv` and `su`. Otherwise, or if none works, the command runs in an ephemeral container in the same pod.
"""

from __future__ import annotations

import re
import secrets
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import msgspec

from cli.compose import naming
from cli.compose.cluster.objects import RESOURCES, ProjectClient
from cli.compose.mounted import Kind, locations_of
from cli.compose.ownership import Document
from cli.compose.verbs.containers import Container, containers, newest_containers, outdated_pods, replicas
from cli.shared.reporting import warning
from kybern.api.errors import StatusError
from kybern.client import remote_command
from kybern.client.interface import PatchType
from kybern.client.objects import path
from kybern.client.remote_command import Streams
from kybern.errors import UserError
from kybern.formatting import several

if TYPE_CHECKING:
    from cli.compose.load.project import Project
    from cli.compose.verbs.run_command import Output

# A script that prints the container's UID:GID, its /etc/passwd, a line with a colon, and its /etc/group.
_WHO = "echo $(id -u):$(id -g); cat /etc/passwd; echo; echo :; cat /etc/group; :"
_MAX_CAPTURED_BYTES = 4 << 20
# Seconds to wait for a container that is being created.
_START_TIMEOUT = 20.0
# How runc or crun says that it cannot start a program.
_BAD_PROGRAM = re.compile(r'OCI runtime exec failed: (.*(?:exec: "|executable file `|the path `).*)')


@dataclass(frozen=True)
class Exec:
    """The options of `kybern compose exec`."""

    service: str
    command: Sequence[str]
    user: str = ""
    workdir: str = ""
    environment: Mapping[str, str] = field(default_factory=dict)
    index: int = 0
    detach: bool = False


@dataclass(frozen=True)
class Account:
    """A user of a container. `name` is empty if its /etc/passwd has no entry for it."""

    uid: int
    gid: int
    name: str = ""
    home: str = "/"


def wrapped(asked: Exec) -> list[str]:
    """Return the command, wrapped in `env` and `sh` as needed for its variables, its folder and --detach. Pure."""
    words = list(asked.command)
    if asked.environment:
        words = ["env", *(f"{name}={value}" for name, value in asked.environment.items()), *words]
    if asked.workdir or asked.detach:
        start = '{ "$@" </dev/null >/dev/null 2>&1 & }' if asked.detach else 'exec "$@"'
        words = ["sh", "-c", f'cd -- "$0" && {start}', asked.workdir or ".", *words]
    return words


def account_of(user: str, passwd: str, groups: str) -> Account:
    """Return the user that `NAME[:GROUP]` stands for, given a container's /etc/passwd and /etc/group. Pure.

    Raises:
        UserError: when they lack a name.
    """
    name, _, group = user.partition(":")
    rows = [row for row in (line.split(":") for line in passwd.splitlines()) if len(row) >= 6]
    rows = [row for row in rows if row[2].isdecimal() and row[3].isdecimal()]
    if row := next((row for row in rows if name in (row[0], row[2])), None):
        account = Account(int(row[2]), int(row[3]), row[0], row[5] or "/")
    elif name.isdecimal() or name == "root":
        account = Account(0 if name == "root" else int(name), 0)
    else:
        raise UserError(f"--user: the container's /etc/passwd has no user {name!r}")
    if not group:
        return account
    known = {"root": "0"} | {
        row[0]: row[2] for row in (line.split(":") for line in groups.splitlines()) if len(row) > 2
    }
    if not (gid := known.get(group, group)).isdecimal():
        raise UserError(f"--user: the container's /etc/group has no group {group!r}")
    return Account(account.uid, int(gid), account.name, account.home)


def switches(account: Account) -> list[list[str]]:
    """Return the command prefixes with which root can become this user in common images, best first. Pure."""
    uid, gid = account.uid, account.gid
    by_name = [["su", "-m", "-s", "/bin/sh", account.name, "-c", 'exec "$0" "$@"', "--"]] if account.name else []
    return [
        ["setpriv", f"--reuid={uid}", f"--regid={gid}", "--init-groups" if account.name else "--clear-groups"],
        *by_name,
        ["su-exec", f"{uid}:{gid}"],
        ["gosu", f"{uid}:{gid}"],
        ["chroot", f"--userspec={uid}:{gid}", "--skip-chdir", "/"],
        ["nsenter", "-F", "-S", str(uid), "-G", str(gid), "--"],
    ]


async def chosen(client: ProjectClient, service: str, index: int) -> Container:
    """Return the newest release's running container with this `index`, or its first. Wait briefly for one that starts.

    Raises:
        UserError: when there is none.
        StatusError: the API refuses, or cannot be reached.
    """
    found = await newest_containers(client, service)
    if len(replicas(found, service)) < max(index, 1):
        found = await _await_start(client, service, index)
    if not (found := replicas(found, service, index)):
        hint = f"`kybern compose ps -a` says why, and `kybern compose run --rm {service} COMMAND` starts a container"
        old = any(each.service == service and each.state == "running" for each in await containers(client))
        raise UserError(f"the {'newest release of' if old else 'service'} {service} is not running", hint)
    return found[0]


async def _await_start(client: ProjectClient, service: str, index: int) -> list[Container]:
    """Wait until the service's containers have started, and return all of the project's but the outdated ones.

    Docker's `start` and `restart` return once they run, and ours earlier. A script that calls `exec` right afterwards
    must still work.
    """
    from cli.shared import waiting  # noqa: PLC0415 - slow, and most containers run already

    found: list[Container] = []
    outdated = await outdated_pods(client)

    async def is_settled() -> bool:
        found[:] = [each for each in await containers(client) if each.name not in outdated]
        own = [each for each in found if each.service == naming.label(service) and not each.one_off]
        return len(replicas(found, service)) >= max(index, 1) or all(each.state != "created" for each in own)

    await waiting.until(is_settled, client.watching_all("Pod"), timeout=_START_TIMEOUT)
    return found


async def _run(client: ProjectClient, target: Container, command: Sequence[str], streams: Streams) -> int:
    """Run a command in a container, and return its exit code.

    If the program cannot be started, containerd reports a server error. That becomes the exit code 126 or 127, as with
    Docker.
    """
    try:
        return await remote_command.execute(client.api, client.namespace, target.name, target.service, command, streams)
    except StatusError as error:
        if not (found := _BAD_PROGRAM.search(error.message)):
            raise
    end = "\n" if streams.sizes is None else "\r\n"
    streams.stderr(f"kybern: {found[1]}{end}".encode())
    return 127 if "not found" in found[1] or "no such file" in found[1] else 126


async def captured(client: ProjectClient, target: Container, command: Sequence[str]) -> tuple[int, str]:
    """Run a command in a container, and return its exit code and its standard output. Raises StatusError."""
    said = bytearray()
    streams = Streams(lambda data: said.extend(data[: max(0, _MAX_CAPTURED_BYTES - len(said))]), lambda _: None)
    code = await _run(client, target, command, streams)
    return code, said.decode(errors="replace")


async def warn_of_edits(client: ProjectClient, project: Project | None, service: str, output: Output) -> None:
    """Warn if a command in a service's container would not see the edits of its mounted files."""
    definition = project.services.get(service, {}) if project else {}
    has_binds = any(mount.get("type") == "bind" for mount in (definition.get("volumes") or {}).values())
    if project is None or not (has_binds or definition.get("configs") or definition.get("secrets")):
        return
    from cli.compose.observe.edited_files import edited_paths  # noqa: PLC0415 - slow

    # The command must also run for a user who may not read Secrets, and beside a file that cannot be applied.
    with suppress(UserError, StatusError):
        if paths := await edited_paths(client, project, naming.label(service)):
            text = f"{service} does not see your edits of {several(paths)} before `kybern compose up -d {service}`"
            output.line(warning(text))


async def execute(client: ProjectClient, asked: Exec, streams: Streams, output: Output) -> int:
    """Run a command in a service's container, and return its exit code.

    Raises:
        UserError: when the service is not running, or has no such user.
        StatusError: the API refuses, as Pod Security may; or cannot be reached.
    """
    target, words = await chosen(client, asked.service, asked.index), wrapped(asked)
    if asked.user:
        code, said = await captured(client, target, ["sh", "-c", _WHO])
        if code:
            raise UserError(
                f"--user needs `sh` in the image of {asked.service}", "`kybern compose run --user` does not"
            )
        present, _, files = said.partition("\n")
        passwd, _, groups = files.partition("\n:\n")
        account = account_of(asked.user, passwd, groups)
        if present != f"{account.uid}:{account.gid}":
            words = ["env", f"HOME={account.home}", *words]
            if not (switch := await _switch(client, target, account) if present.startswith("0:") else []):
                return await _run_in_second_container(client, target, asked, account, words, streams, output)
            words = [*switch, *words]
    return await _run(client, target, words, streams)


async def _switch(client: ProjectClient, target: Container, account: Account) -> list[str]:
    """Try the `switches` in the container, and return the first that works, or none."""
    candidates, who = switches(account), ["sh", "-c", "echo $(id -u):$(id -g)"]
    tests = (
        f'[ "$({shlex.join([*words, *who])})" = {account.uid}:{account.gid} ] && echo {number} && exit'
        for number, words in enumerate(candidates)
    )
    _, said = await captured(client, target, ["sh", "-c", "; ".join(tests)])
    return next((words for number, words in enumerate(candidates) if said.strip() == str(number)), [])


def ephemeral_container(pod: Document, service: str, account: Account) -> tuple[Document, list[str]]:
    """Return an ephemeral container like the service's but with another user, and the mounts that it lacks. Pure.

    Raises:
        UserError: when it would lack a mount with data.
    """
    original = next(each for each in pod["spec"]["containers"] if each["name"] == service)
    mounts = original.get("volumeMounts", ())
    # The API does not allow `subPath` in the mounts of an ephemeral container.
    lost = [mount["mountPath"] for mount in mounts if mount.get("subPath")]
    places = locations_of({"spec": {"template": pod}})[service]
    if data := [each for each in lost if each not in places or places[each].kind is not Kind.FILES]:
        problem = f"--user needs a second container in the pod of {service}, which cannot mount {several(data)}"
        raise UserError(problem, f"`kybern compose run --rm --user {account.uid} {service} COMMAND` has all mounts")
    user = {"runAsUser": account.uid, "runAsGroup": account.gid, "runAsNonRoot": account.uid != 0}
    container = {
        **{key: original[key] for key in ("image", "env", "envFrom", "workingDir") if key in original},
        "name": f"exec-{secrets.token_hex(4)}",
        "imagePullPolicy": "IfNotPresent",
        "targetContainerName": service,
        "volumeMounts": [mount for mount in mounts if not mount.get("subPath")],
        "securityContext": {**original.get("securityContext", {}), **user},
    }
    return container, lost


async def _run_in_second_container(
    client: ProjectClient,
    target: Container,
    asked: Exec,
    account: Account,
    words: Sequence[str],
    streams: Streams,
    output: Output,
) -> int:
    """Run a command in an ephemeral container, which passes admission as any container does."""
    from cli.compose.verbs import run_command  # noqa: PLC0415 - slow, and few commands come here

    if asked.detach:
        raise UserError(f"--user {asked.user} needs a second container, which cannot be combined with --detach")
    if (pod := await client.find(("Pod", target.name))) is None:
        raise UserError(f"the pod {target.name} was deleted")
    container, lost = ephemeral_container(pod, target.service, account)
    container = {**container, "command": run_command.escaped(words), "stdin": True, "stdinOnce": True}
    container = {**(run_command.gated(container, None) or {}), "tty": streams.sizes is not None}
    where = f"{path(RESOURCES['Pod'], client.namespace, target.name)}/ephemeralcontainers"
    patch = msgspec.json.encode({"spec": {"ephemeralContainers": [container]}})
    try:
        await client.api.ask("PATCH", where, {"fieldManager": "kybern"}, patch, PatchType.STRATEGIC.value)
    except StatusError as error:
        if error.code != 403:
            raise
        raise UserError(f"--user {asked.user} is not allowed: {error.message}") from error
    without = f", and without {several(lost)}" if lost else ""
    output.line(
        f"warning: for this user the command runs in a second container, with the network, processes and volumes of "
        f"{asked.service}, but with fresh files of its image{without}"
    )
    await run_command.started(client, target.name, container["name"], output.progress)
    output.close()
    await remote_command.attach(
        client.api, client.namespace, target.name, container["name"], run_command.opening(streams)
    )
    return await run_command.exit_code(client, target.name, container["name"])
