"""Types the verbs whose answer is what they print or their exit code, on the simulation."""

from unittest import mock

import typer

from cli import main
from cli.util.compose_selection import Selection
from tests.property.master.volumes.typed_commands import compose_parser


class _Deferred(BaseException):
    """Ends a command at its first request to the cluster."""


async def ask(owner, words, connection):
    """Return the exit code and the lines of a verb.

    A command would start an event loop of its own for its work, which must run in this one. So it is typed twice: once
    to get that work, and once more to present the work's result.
    """
    works, results, printed = [], [], []

    def defer(_selection, _project, work, **_):
        works.append(work)
        raise _Deferred

    async def keep_result(client, output):
        results.append(await works[0](client, output))

    def run(act):
        with (
            mock.patch.object(Selection, "act", act),
            mock.patch.object(main, "application", lambda *_: compose_parser()),
            mock.patch.object(typer, "echo", lambda text, **_: printed.append(text)),
        ):
            return main.run(["compose", "-p", owner.project, *words])

    try:
        return run(defer), printed
    except _Deferred:
        lines = await owner.work(keep_result, connection)
    code = run(lambda *_, **__: results[0]) if results else 1
    return code, [*printed, *lines]
