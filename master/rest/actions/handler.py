"""Runs the command of an action, and streams its output as JSON lines: `command`, each `line`, and `succeeded`.

The command calls this master's API with the request's token, so each of its steps is authorized and audited as the
user's. It goes on when the browser leaves, because half a rollback is worse than a whole one.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shlex
import shutil
import signal
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import msgspec
from aiohttp import web
from yarl import URL

from kybern.api import errors
from kybern.api.records.nodes.reboots import DRAIN
from kybern.linux import memory_file
from master.apiserver.local_client import LocalClient
from master.apiserver.request_info import RequestInfo
from master.interface import Handlers, Target, User
from master.rest.actions import draining
from master.rest.actions.catalog import Command, Drain, command_of

# Tenants share these slots. Administrators have as many of their own, because a tenant's hook can hold a slot for long.
MAX_RUNNING = 4
MAX_RUNNING_PER_NAMESPACE = 2
_TIMEOUT = 6 * 3600.0
# An interrupted command withdraws its request.
_INTERRUPT_TIMEOUT = 15.0
# A rollback unpacks a record that a tenant can write.
_MAX_DATA_BYTES = 512 << 20
_MAX_OUTPUT_BYTES = 1 << 20
_SEND_TIMEOUT = 10.0
_HEADERS = {"Content-Type": "application/jsonl", "Cache-Control": "no-store"}

_Report = Callable[[str], Awaitable[None]]


class ActionHandler:
    """Answers a POST. `ca` is the file with the CA of this master's certificate."""

    def __init__(self, handlers: Handlers, ca: Path) -> None:
        self._handlers = handlers
        self._ca = ca
        # The namespace of each command that runs.
        self._of_tenants: list[str] = []
        self._of_administrators: list[str] = []

    async def handle(self, request: web.BaseRequest, info: RequestInfo, body: bytes) -> web.StreamResponse:
        """Run an action to its end.

        Raises:
            StatusError: when the action is invalid or forbidden, or too many are running.
        """
        # Another site's form cannot send this type, not even through `kubectl proxy`.
        if request.content_type != "application/json":
            raise errors.bad_request("the Content-Type must be application/json")
        command = command_of(body)
        if isinstance(command, Drain):
            return await self._drain(request, info, command.node)
        await self._handlers.permit(info.user, command.verb, command.target)
        line, namespace = shlex.join(["kybern", *command.words]), command.target.namespace
        scheme, _, token = request.headers.get("Authorization", "").partition(" ")
        if scheme.lower() != "bearer" or not token.isascii() or info.impersonator is not None:
            raise errors.bad_request(f"This needs a login with a token from `kybern dashboard`. Or run `{line}`.")
        running = self._of_administrators if await self._may_everywhere(info.user, command) else self._of_tenants
        if len(running) >= MAX_RUNNING or (namespace and running.count(namespace) >= MAX_RUNNING_PER_NAMESPACE):
            raise errors.too_many_requests(f"Too many actions are running. Try again later, or run `{line}`.")
        kubeconfig = self._kubeconfig(request, token.strip())
        return await _stream(request, info, running, namespace, partial(_run, command, kubeconfig), line)

    async def _drain(self, request: web.BaseRequest, info: RequestInfo, node: str) -> web.StreamResponse:
        # Its steps are no requests of their own, so the audit log has only this one.
        info.annotations[DRAIN] = node
        await draining.permit(self._handlers, info.user, node)
        if len(self._of_administrators) >= MAX_RUNNING:
            raise errors.too_many_requests("Too many actions are running. Try again later.")
        work = partial(draining.run, LocalClient(self._handlers, info.user), node)
        return await _stream(request, info, self._of_administrators, "", work)

    async def _may_everywhere(self, user: User, command: Command) -> bool:
        try:
            await self._handlers.permit(user, command.verb, Target(command.target.resource))
        except errors.StatusError as error:
            if error.reason != errors.Reason.FORBIDDEN:
                raise
            return False
        return True

    def _kubeconfig(self, request: web.BaseRequest, token: str) -> bytes:
        # The address comes from the socket. The client chooses the header Host, which could name any server.
        if (address := request.get_extra_info("sockname")) is None:
            raise ConnectionResetError("the client is gone")
        server = URL.build(scheme="https", host=address[0], port=address[1])
        ca = str(self._ca.absolute())
        cluster = {"server": str(server), "tls-server-name": "kubernetes", "certificate-authority": ca}
        document = {
            "clusters": [{"name": "own", "cluster": cluster}],
            "users": [{"name": "own", "user": {"token": token}}],
            "contexts": [{"name": "own", "context": {"cluster": "own", "user": "own"}}],
            "current-context": "own",
        }
        return msgspec.json.encode(document)


async def _stream(
    request: web.BaseRequest,
    info: RequestInfo,
    running: list[str],
    namespace: str,
    work: Callable[[_Report], Awaitable[bool]],
    command_line: str = "",
) -> web.StreamResponse:
    """Answer with the output of some work, which holds a slot in `running` meanwhile."""
    response = web.StreamResponse(headers=_HEADERS)

    async def send(**record: object) -> None:
        try:
            async with asyncio.timeout(_SEND_TIMEOUT):
                await response.write(msgspec.json.encode(record) + b"\n")
        except (ConnectionError, TimeoutError):
            if request.transport is not None:
                request.transport.abort()

    info.long_running = True
    running.append(namespace)
    try:
        await response.prepare(request)
        await send(command=command_line)
        await send(succeeded=await work(lambda text: send(line=text)))
    finally:
        running.remove(namespace)
    return response


async def _start(command: Command, kubeconfig: bytes) -> asyncio.subprocess.Process:
    setpriv, choom, prlimit = (shutil.which(name) or name for name in ("setpriv", "choom", "prlimit"))
    limits = [setpriv, "--pdeathsig", "INT", choom, "-n", "1000", "--", prlimit, f"--data={_MAX_DATA_BYTES}"]
    if command.cpu_seconds is not None:
        limits.append(f"--cpu={command.cpu_seconds}")
    # The command finds no other program and no proxy.
    environment = {"PATH": os.devnull, "PYTHONUTF8": "1", "PYTHONPATH": os.environ.get("PYTHONPATH", "")}
    with memory_file("kubeconfig") as file:
        file.write(kubeconfig)
        file.seek(0)
        return await asyncio.create_subprocess_exec(
            *(*limits, str(Path(sys.executable).with_name("kybern")), *command.words, "--kubeconfig=/dev/stdin"),
            stdin=file,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            env=environment,
            cwd="/",
            limit=_MAX_OUTPUT_BYTES,
        )


async def _run(command: Command, kubeconfig: bytes, report: _Report) -> bool:
    """Run `kybern`, and return whether it has succeeded."""
    try:
        process = await _start(command, kubeconfig)
    except OSError as error:
        await report(f"The master cannot start the command: {error}")
        return False
    try:
        async with asyncio.timeout(_TIMEOUT):
            while process.stdout is not None and (line := await process.stdout.readline()):
                await report(line.decode(errors="replace").rstrip())
            if (code := await process.wait()) == -signal.SIGKILL:
                await report("The command was killed, probably for its CPU time or memory. Run it on your computer.")
            return code == 0
    except (TimeoutError, ValueError):
        await report("The command was interrupted, because it took too long or printed too long a line.")
        return False
    finally:
        await _end(process)


async def _end(process: asyncio.subprocess.Process) -> None:
    for number in (signal.SIGINT, signal.SIGKILL):
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError, TimeoutError):
                process.send_signal(number)
                async with asyncio.timeout(_INTERRUPT_TIMEOUT):
                    await process.wait()
