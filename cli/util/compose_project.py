"""Loads Compose projects, and prints their manifests, their notes and the steps of an apply."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import posixpath
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Literal, TypeVar

import typer

from cli.compose.cluster.objects import ProjectClient
from cli.compose.cluster.rollout import RolloutError
from cli.compose.errors import ComposeError
from cli.compose.load.project import LoadOptions, Project, load, normal_name
from cli.compose.load.short_syntax import absolute_path
from cli.compose.mounted import EVERY_NODE, FOLLOW, Kind
from cli.compose.notes import BlockedError, Note, Weight
from cli.shared.reporting import Detail
from cli.util.progress import ProgressLine
from kybern.api.errors import StatusError
from kybern.api.syntax import names
from kybern.client.kubeconfig import Access, KubeconfigError
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from kybern.formats import manifest_yaml
from kybern.formatting import count, printable, several

if TYPE_CHECKING:
    from cli.compose.convert.converted import ConvertedProject

T = TypeVar("T")

# Each needs a connection, and a TLS handshake takes more CPU time than ten requests.
MAX_PARALLEL_REQUESTS = 32
_MAX_SPARE_CONNECTIONS = 24
_SCREEN_ROWS = 20
_SCREEN_COLUMNS = 120
_MAX_NAMED_SERVICES = 5
# In the order in which they are shown: each weight's heading, and what its notes begin with.
_SECTIONS = {
    Weight.BLOCKS: ("In the way:", "  "),
    Weight.DIFFERENCE: ("Runs differently than under Compose:", "! "),
    Weight.DATA: ("Data:", "  "),
    Weight.REMARK: ("Remarks:", "  "),
}
# Differences leave this many rows for the notes about data.
_DATA_ROWS = 7


def load_project(
    compose: Sequence[Path] | None, name: str, profiles: Sequence[str] | None, env_files: Sequence[Path] | None
) -> Project:
    """Load the selected project.

    Raises:
        UserError: naming what is wrong with its files.
    """
    if not compose:
        raise no_file()
    with user_errors():
        return load(LoadOptions(compose, os.environ, name, profiles or (), env_files or ()))


def no_file() -> UserError:
    """The error of the earlier spellings, which do not look for a file."""
    hint = "`kybern compose` runs the project in this folder, and `kubectl apply -f FILE` applies manifests"
    return UserError("name a Compose file with -f FILE", hint)


def project_name(compose: Sequence[Path] | None, name: str, env_files: Sequence[Path] | None = None) -> str:
    """The name of the selected project. Its files are read only if it is not given. Raises UserError."""
    with user_errors():
        return normal_name(name) if name else load_project(compose, "", ["*"], env_files).name


def mount_choices(words: Sequence[str], folder: Path) -> dict[str, str]:
    """The values of --mount, by absolute path.

    Raises:
        UserError: when one has another form.
    """
    choices = {}
    for word in words:
        path, _, choice = word.rpartition("=")
        node, _, on_node = choice.partition(":")
        if not path or not (
            choice in (Kind.DATA, Kind.FILES, FOLLOW)
            or (on_node.startswith("/") and (node == EVERY_NODE or not names.subdomain(node)))
        ):
            raise UserError(f"--mount must be PATH=data, PATH=files, PATH=follow or PATH=NODE:/PATH, not {word!r}")
        choices[absolute_path(path, folder)] = f"{node}:{posixpath.normpath(on_node)}" if on_node else choice
    return choices


@contextlib.contextmanager
def user_errors(*, all_notes: bool = False, reword: Callable[[str], str] | None = None) -> Iterator[None]:
    """Turn what the conversion, the apply and the API raise into errors that say all there is to know.

    `reword` is as for `cause_lines`.
    """
    try:
        yield
    except ComposeError as error:
        raise UserError(str(error), error.hint) from error
    except BlockedError as error:
        raise UserError(f"{error}\n{format_notes(error.notes, complete=all_notes)}") from error
    except RolloutError as error:
        from cli.util.compose_advice import cause_lines  # noqa: PLC0415 - slow, and needed only after a failure

        cause = cause_lines(error.finding, error.service, reword) if error.finding else ()
        raise UserError("\n".join([str(error), *cause]), error.hint) from error
    except KubeconfigError as error:
        raise UserError(str(error)) from error
    except StatusError as error:
        # The history is read first. The right to do only that would reveal all passwords, and still not be enough.
        is_viewer = 'cannot list resource "secrets"' in error.message
        hint = "this command needs the role `edit` in that namespace; `view` allows `ps`, `logs` and `history`"
        raise UserError(error.message or f"the API answers with {error.code}", hint if is_viewer else "") from error


def run_with_client(
    access: Access, project: str, namespace: str, work: Callable[[ProjectClient], Awaitable[T]], connections: int = 0
) -> T:
    """Do something with a project. Without a namespace, it is in its own.

    So many further `connections` are opened beside the first requests, which spares later ones two round trips.
    """

    async def act() -> T:
        async with ObjectsClient(access, max_requests=MAX_PARALLEL_REQUESTS) as api:
            spare = range(min(connections, _MAX_SPARE_CONNECTIONS))
            opening = [asyncio.create_task(api.ask("GET", "/version", {})) for _ in spare]
            try:
                return await work(ProjectClient(api, project, namespace or project))
            finally:
                for task in opening:
                    task.cancel()
                await asyncio.gather(*opening, return_exceptions=True)

    return asyncio.run(act())


class TerminalOutput(ProgressLine):
    """Prints the steps of an apply to standard output, and its notes to standard error."""

    def __init__(
        self,
        *,
        all_notes: bool,
        to_stderr: bool = False,
        verbose: bool = False,
        reword: Callable[[str], str] = str,
    ) -> None:
        """`to_stderr` leaves standard output to a container. Steps and notes pass through `reword`."""
        super().__init__()
        self._to_stderr = to_stderr
        self._all_notes = all_notes
        self._verbose = verbose
        self._reword = reword

    def line(self, text: str) -> None:
        """Print a step."""
        from cli.util.compose_words import is_routine  # noqa: PLC0415 - `logs` prints no step

        if not self._verbose and (isinstance(text, Detail) or is_routine(text)):
            return
        self.close()
        typer.echo(printable(self._reword(text)), err=self._to_stderr)

    def notes(self, notes: Sequence[Note]) -> None:
        """Print notes, if there are any."""
        if notes:
            self.close()
            typer.echo(self._reword(format_notes(notes, complete=self._all_notes)), err=True)


def format_manifests(converted: ConvertedProject, form: Literal["yaml", "json"]) -> str:
    """The manifests as a file that `kubectl apply` takes."""
    manifests = converted.manifests()
    if form == "json":
        return json.dumps({"apiVersion": "v1", "kind": "List", "items": manifests}, indent=2) + "\n"
    return manifest_yaml.dump(manifests)


def format_notes(notes: Sequence[Note], *, complete: bool = True) -> str:
    """The notes, the most serious first, each once for all of its services.

    Unless `complete`, only those that block may go beyond one screen.
    """
    lines: list[str] = []
    hidden = 0
    for weight, (heading, mark) in _SECTIONS.items():
        entries = _entries([note for note in notes if note.weight is weight], complete=complete)
        texts = [printable(mark + text) for _, text in entries]
        room = _SCREEN_ROWS - _rows(lines) - 1
        if weight is Weight.DIFFERENCE and any(note.weight is Weight.DATA for note in notes):
            room -= _DATA_ROWS
        if not complete and weight is not Weight.BLOCKS and _rows(texts) > max(room, 0):
            shown = sum(_rows(texts[: number + 1]) < room for number in range(len(texts)))
            hidden += len(texts) - shown
            # That a service runs differently is never hidden, even if there is no room to say how.
            topics = several(list(dict.fromkeys(topic for topic, _ in entries[shown:])), _MAX_NAMED_SERVICES)
            rest = [] if weight is Weight.REMARK else [printable(f"{mark}{len(texts) - shown} more, about {topics}")]
            texts = [*texts[:shown], *rest]
        lines += [heading, *texts] if texts else []
    return "\n".join([*lines, *([f"--all-notes shows {count(hidden, 'more note')}."] if hidden else [])])


def _entries(notes: Sequence[Note], *, complete: bool) -> list[tuple[str, str]]:
    """The topic and the text of each line."""
    subjects: dict[tuple[str, str], list[str]] = {}
    for note in sorted(notes, key=lambda note: note.service):
        # The project's own notes share a line too: a file may have a hundred variables that are not set.
        by_field = not note.service and note.weight is not Weight.BLOCKS
        field, subject = ("", note.field) if by_field else (note.field, note.service)
        subjects.setdefault((field, note.text), []).append(subject)
    entries = []
    for (field, text), named in subjects.items():
        who = ", ".join(named) if complete else several(named, _MAX_NAMED_SERVICES)
        entries.append((field or named[0], ": ".join(filter(None, (who, field, text)))))
    return entries


def _rows(lines: Sequence[str]) -> int:
    return sum(len(line) // _SCREEN_COLUMNS + 1 for line in lines)
