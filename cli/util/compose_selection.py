"""The project and the cluster that the options before a verb of `kybern compose` select.

The modules of Compose take half a second to import, so the methods import them.
"""

from __future__ import annotations

import os
import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, TypeVar

import typer

from cli.cluster.host.paths import CONFIG_DIR
from cli.util.kubeconfig import load_access
from cli.util.quick_import import import_aiohttp
from kybern.client.kubeconfig import Access, default_files
from kybern.errors import UserError
from kybern.formatting import command_line

if TYPE_CHECKING:
    from cli.compose.cluster.objects import ProjectClient
    from cli.compose.load.project import Project
    from cli.compose.verbs.scope import Scope
    from cli.util.compose_project import TerminalOutput

T = TypeVar("T")

_QUOTED = re.compile(r"`[^`\n]+`")
# The second group is set for a command that names its project itself.
_PROGRAM = re.compile(r"(?:(?<=`)|(?<=; )|(?<=&& ))(kybern compose|docker compose|kubectl)(?= (-p )?)")
# What follows a verb, and the words in it that can name a service.
_ARGUMENTS = re.compile(r"(?<=kybern compose )[a-z][^`;&]*")
_SERVICE = re.compile(r"(?<= )(?<!--copy-again )(?<!--leave-behind )(?<!--share )[a-z0-9][a-z0-9-]*(?=$|[ :=])")
# These take their options after their arguments.
_ABOUT_VOLUMES = re.compile(r"kybern (?:backup )?volume [^`;&]*[^`;& ]")

ProjectOption = Annotated[
    str, typer.Option("--project-name", "-p", help="Name of the project. Default: `name:`, or the file's folder.")
]
NamespaceOption = Annotated[
    str, typer.Option("--namespace", "-n", help="Namespace of the project. Default: the project's name.")
]
ProfileOption = Annotated[
    list[str] | None, typer.Option("--profile", help="Also include the services of this profile.")
]
EnvFileOption = Annotated[
    list[Path] | None, typer.Option("--env-file", help="A file with variables. Default: .env beside the file.")
]
ServiceArgument = Annotated[str, typer.Argument(metavar="SERVICE", help="A service of the project.")]
ServicesArgument = Annotated[
    list[str] | None, typer.Argument(metavar="SERVICE...", help="Only these services. Default: all.")
]
GraceOption = Annotated[
    int | None,
    typer.Option("--timeout", "-t", min=0, metavar="SECONDS", help="Kill containers sooner than `stop_grace_period`."),
]
WaitOption = Annotated[
    bool, typer.Option("--wait", help="Wait until every service runs and is healthy; fail with the cause if not.")
]
WaitTimeoutOption = Annotated[
    float, typer.Option("--wait-timeout", min=0, metavar="SECONDS", help="How long each wait may take.")
]
IndexOption = Annotated[int, typer.Option("--index", min=0, help="Which of the replicas, counted from 1.")]


@dataclass(frozen=True)
class Selection:
    """The options. Methods raise UserError."""

    files: Sequence[Path] = ()
    name: str = ""
    profiles: Sequence[str] = ()
    env_files: Sequence[Path] = ()
    directory: Path | None = None
    namespace: str = ""
    context: str = ""
    kubeconfig: Path | None = None
    config_folder: Path = CONFIG_DIR
    dry_run: bool = False
    verbose: bool = False
    # By their names in the cluster, the services as the file that was read spells them.
    _spellings: dict[str, str] = field(default_factory=dict, compare=False)

    def project(self, services: Sequence[str] = ()) -> Project:
        """The project, with the profiles of these services."""
        import_aiohttp()
        from cli.compose import naming  # noqa: PLC0415
        from cli.compose.load.project import LoadOptions, nearest_folder  # noqa: PLC0415
        from cli.compose.verbs.service_selection import load_with  # noqa: PLC0415
        from cli.util.compose_project import user_errors  # noqa: PLC0415

        directory = self.directory.resolve() if self.directory else None
        with user_errors():
            files = list(self.files)
            if not files:
                start = directory or Path.cwd()
                files = [nearest_folder(start, LoadOptions((), os.environ, env_files=self.env_files)) or start]
            options = LoadOptions(files, os.environ, self.name, self.profiles, self.env_files, directory)
            project = load_with(options, services)
        self._spellings.update({naming.label(name): name for name in (*project.inactive, *project.services)})
        return project

    def scope(self, services: Sequence[str] | None) -> tuple[str, Scope]:
        """The project's name, and what a verb is about. As in Compose, a name without `-f` needs no file."""
        import_aiohttp()
        from cli.compose.verbs.scope import Scope  # noqa: PLC0415
        from cli.util.compose_project import project_name  # noqa: PLC0415

        name = "" if self.files else self.name
        if not name:
            try:
                project = self.project(services or ())
            except UserError:
                if self.files or not (name := os.environ.get("COMPOSE_PROJECT_NAME", "")) or self._has_a_file():
                    raise
            else:
                return project.name, Scope(services or (), project)
        return project_name(None, name), Scope(services or ())

    def _has_a_file(self) -> bool:
        from cli.compose.load.project import LoadOptions, nearest_folder  # noqa: PLC0415

        return nearest_folder(self.directory or Path.cwd(), LoadOptions((), os.environ)) is not None

    @property
    def has_cluster(self) -> bool:
        """Whether there is a kubeconfig."""
        files = default_files(self.config_folder / "admin.kubeconfig")
        return bool(self.kubeconfig or self.context or any(os.access(file, os.R_OK) for file in files))

    def access(self) -> Access:
        """The way to the cluster."""
        return load_access(self.kubeconfig, self.context, self.config_folder)

    def with_options(self, message: str) -> str:
        """A message whose advised commands repeat these options.

        A staging copy shares its folder with production, so a bare `kybern compose down` would stop the wrong one.
        """
        cluster = [*_option("--kubeconfig", self.kubeconfig), *_option("--context", self.context)]
        project = [
            *_option("-p", self.name),
            *_option("-f", *self.files),
            *_option("--project-directory", self.directory),
            *_option("--env-file", *self.env_files),
            # Some verbs select all profiles by themselves, and an advised `up` must not start them all.
            *_option("--profile", *(profile for profile in self.profiles if profile != "*")),
        ]
        options = {
            "kybern compose": [*cluster, *_option("-n", self.namespace), *project],
            "docker compose": project,
            "kubectl": cluster,
        }

        def complete(command: re.Match[str]) -> str:
            return command_line(*command[1].split(), *(cluster if command[2] else options[command[1]]))

        def complete_all(quoted: re.Match[str]) -> str:
            text = _PROGRAM.sub(complete, _ARGUMENTS.sub(lambda words: self._respell(words[0]), quoted[0]))
            return _ABOUT_VOLUMES.sub(lambda each: f"{each[0]} {command_line(*cluster)}".rstrip(), text)

        return _QUOTED.sub(complete_all, message)

    def _respell(self, arguments: str) -> str:
        """The cluster knows the service my_db as my-db, but a verb takes only the file's spelling."""
        return _SERVICE.sub(lambda word: self._spellings.get(word[0], word[0]), arguments)

    def _reword(self, message: str) -> str:
        from cli.util.compose_words import without_kinds  # noqa: PLC0415 - `logs` prints no message

        return self.with_options(message if self.verbose else without_kinds(message))

    def act(
        self,
        project: str,
        work: Callable[[ProjectClient, TerminalOutput], Awaitable[T]],
        *,
        all_notes: bool = False,
        to_stderr: bool = False,
        connections: int = 0,
    ) -> T:
        """Do something with a project in the cluster. `connections` is as for `run_with_client`."""
        from cli.util import compose_project  # noqa: PLC0415

        access = self.access()
        output = compose_project.TerminalOutput(
            all_notes=all_notes, to_stderr=to_stderr, verbose=self.verbose, reword=self._reword
        )
        errors = compose_project.user_errors(all_notes=all_notes, reword=None if self.verbose else self.with_options)
        try:
            with errors, closing(output):
                return compose_project.run_with_client(
                    access, project, self.namespace, lambda c: work(c, output), connections
                )
        except UserError as error:
            error.args, error.hint = (self._reword(str(error)),), self._reword(error.hint)
            raise


def _option(name: str, *values: str | Path | None) -> list[str]:
    return [word for value in values if value for word in (name, str(value))]


def selection_of(context: typer.Context, *, changes: bool = False) -> Selection:
    """The options before the verb. `changes` is for a verb that has no dry run.

    Raises:
        UserError: when a dry run is asked of such a verb.
    """
    selection: Selection = context.obj
    if changes and selection.dry_run:
        raise UserError(f"`{context.info_name}` has no --dry-run, and would change the project")
    return selection
