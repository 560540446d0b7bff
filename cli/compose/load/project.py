"""Loads a project: interpolates variables, resolves `include` and `extends`, and merges files."""

from __future__ import annotations

import difflib
import os
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import reduce
from pathlib import Path
from typing import Any

from cli.compose.errors import ComposeError
from cli.compose.load import short_syntax, yaml_tags
from cli.compose.load.fields import describe_value
from cli.compose.load.interpolation import Gaps, Variables, env_file
from cli.compose.load.merge import merge_values, strip_overrides
from cli.compose.load.yaml_tags import Override
from kybern.document import Document

# The file names that `docker compose` looks for, in this order.
_FILE_NAMES = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
_SECTIONS = ("services", "volumes", "networks", "configs", "secrets")
_TOP_LEVEL_KEYS = (*_SECTIONS, "name", "version", "include", "models")
_SERVICE_NAME = re.compile(r"[A-Za-z0-9._-]+")
_MAX_EXTENDS_DEPTH = 20


@dataclass(frozen=True)
class LoadOptions:
    """Command-line options; `environment` holds the shell's variables."""

    files: Sequence[Path]
    environment: Mapping[str, str] = field(default_factory=dict)
    name: str = ""
    profiles: Sequence[str] = ()
    env_files: Sequence[Path] = ()
    # The folder that relative paths start from, if that is not the first file's folder.
    folder: Path | None = None


@dataclass(frozen=True)
class Project:
    """A loaded Compose project, with all short syntax expanded and all paths made absolute."""

    name: str
    services: Mapping[str, Document]
    folder: Path
    volumes: Mapping[str, Any] = field(default_factory=dict)
    networks: Mapping[str, Any] = field(default_factory=dict)
    configs: Mapping[str, Any] = field(default_factory=dict)
    secrets: Mapping[str, Any] = field(default_factory=dict)
    # Services in inactive profiles, with those profiles.
    inactive: Mapping[str, Sequence[str]] = field(default_factory=dict)
    # Variables that are used and not set.
    missing: Sequence[str] = ()
    # The texts that use an unset variable, with or without a default.
    gaps: Gaps = field(default_factory=dict)
    variables: Mapping[str, str] = field(default_factory=dict)
    models: bool = False
    # The definitions of the `inactive` services.
    dormant: Mapping[str, Document] = field(default_factory=dict)
    # Whether the name comes from an option or a shell variable, rather than from the file or its folder.
    is_named_by_user: bool = False
    # The texts that have got a variable's value, each with its field of a service, or else with its section. The values
    # are those texts as they are written.
    interpolated: Mapping[tuple[str, str], str] = field(default_factory=dict)

    def has_variables(self, key: str, value: object) -> bool:
        """Return whether a text, or any in a list, has got a variable's value. `key` is as in `interpolated`."""
        texts = value if isinstance(value, list) else [value]
        return any(isinstance(text, str) and text and (key, text) in self.interpolated for text in texts)


def load(asked: LoadOptions) -> Project:
    """Read a project.

    Raises:
        ComposeError: naming the file, the field and the rule that it breaks.
    """
    files = [file for path in asked.files for file in _named_files(path, asked) or _files(path)]
    folder = asked.folder or files[0].absolute().parent
    gaps: Gaps = {}
    values = _environment(folder, asked, gaps)
    name_variable = values.get("COMPOSE_PROJECT_NAME")
    folder_name = Path(os.path.normpath(folder)).name
    name = asked.name or name_variable or _declared_name(files, values) or folder_name
    values["COMPOSE_PROJECT_NAME"] = re.sub(r"^[^a-z0-9]+|[^a-z0-9_-]", "", name.lower())
    variables = Variables(values, gaps)
    document: Document = {}
    for path in files:
        document = merge_values(document, _read(path.absolute(), folder, variables))
    document = strip_overrides(document)
    services = document.get("services") or {}
    if not services:
        raise ComposeError(f"{files[0]} has no services", "a Compose file names them below `services:`")
    active_profiles = {*asked.profiles, *filter(None, re.split(r"[,\s]+", values.get("COMPOSE_PROFILES", "")))}
    profiles = {name: [str(p) for p in service.get("profiles") or ()] for name, service in services.items()}
    inactive = {n: p for n, p in profiles.items() if p and "*" not in active_profiles and not active_profiles & set(p)}
    return Project(
        name=normal_name(asked.name or name_variable or document.get("name") or folder_name),
        services={n: s for n, s in services.items() if n not in inactive},
        folder=folder,
        **{part: document.get(part) or {} for part in _SECTIONS[1:]},
        inactive=inactive,
        dormant={name: services[name] for name in inactive},
        missing=list(variables.missing),
        gaps=gaps,
        variables=values,
        models=bool(document.get("models")),
        is_named_by_user=bool(asked.name or asked.environment.get("COMPOSE_PROJECT_NAME")),
        interpolated=variables.interpolated,
    )


def nearest_folder(start: Path, options: LoadOptions) -> Path | None:
    """Return the folder that Compose would use without `-f`: `start`, or the nearest one above with a Compose file."""
    if _named_files(start, options):
        return start
    return next((path for path in (start, *start.parents) if any((path / n).exists() for n in _FILE_NAMES)), None)


def _declared_name(files: Sequence[Path], values: Mapping[str, str]) -> str:
    """Return the last `name:` in the files. It is read first, because other values may use COMPOSE_PROJECT_NAME."""
    names = reversed([d.get("name") for path in files for d in yaml_tags.parse_all(yaml_tags.read(path), str(path))])
    return Variables(values).text(next((name for name in names if isinstance(name, str)), ""), "name")


def _named_files(path: Path, options: LoadOptions) -> list[Path]:
    """Return the files that the variable COMPOSE_FILE names for a folder."""
    values = _environment(path, options, {}) if path.is_dir() else {}
    names = values.get("COMPOSE_FILE", "").split(values.get("COMPOSE_PATH_SEPARATOR") or ":")
    return [path / name for name in names if name]


def _files(path: Path) -> list[Path]:
    """Return the given file, or for a folder its Compose file and any override file."""
    if not path.is_dir():
        return [path]
    for name in _FILE_NAMES:
        if (path / name).exists():
            stems = ("compose", "docker-compose")
            above = (path / f"{stem}.override.{end}" for stem in stems for end in ("yml", "yaml"))
            return [path / name, *(p for p in above if p.exists())][:2]
    raise ComposeError(f"{path} has none of {', '.join(_FILE_NAMES)}", "name the file: -f FILE")


def _environment(folder: Path, options: LoadOptions, gaps: Gaps) -> dict[str, str]:
    """Collect variables; the shell takes precedence over files. `gaps` is as for `env_file`."""
    shell_variables = dict(options.environment)
    values: dict[str, str] = {}
    default = folder / ".env"
    for path in options.env_files or ([default] if default.is_file() else []):
        file_variables = env_file(path, {**values, **shell_variables}, gaps)
        values |= {k: v for k, v in file_variables.items() if v is not None}
    return {**values, **shell_variables}


def normal_name(name: str) -> str:
    """Return a project's name, reduced to lower-case letters, digits and hyphens."""
    label = re.sub(r"[^a-z0-9-]+", "-", str(name).lower()).strip("-")[:63].rstrip("-")
    if not label:
        raise ComposeError(f"{name!r} is not a valid project name", "name it: --project-name NAME")
    return label


def _read(path: Path, folder: Path, variables: Variables, above: tuple[Path, ...] = ()) -> Document:
    """Load one file with its short syntax expanded, merged over the files that it includes."""
    if path in above:
        raise ComposeError(f"{path} includes itself")
    result: Document = {}
    for document in yaml_tags.parse_all(yaml_tags.read(path), str(path)):
        result = merge_values(result, _read_document(document, path, folder, variables, above))
    return result


def _read_document(
    document: Document, path: Path, folder: Path, variables: Variables, above: tuple[Path, ...]
) -> Document:
    _check_top_level(document, path)
    document = variables.fill(document, "")
    result: Document = {}
    for entry in _included(document, folder):
        inner = Path(entry["project_directory"]) if entry.get("project_directory") else Path(entry["path"][0]).parent
        outer_variables = variables.values
        for file in entry.get("env_file") or ([inner / ".env"] if (inner / ".env").is_file() else []):
            file_variables = env_file(Path(file), outer_variables, variables.gaps)
            outer_variables = {**{k: v for k, v in file_variables.items() if v is not None}, **outer_variables}
        part: Document = {}
        scoped = Variables(outer_variables, variables.gaps)
        for included in entry["path"]:
            part = merge_values(part, _read(Path(included), inner, scoped, (*above, path)))
        variables.missing |= scoped.missing
        variables.interpolated |= scoped.interpolated
        _root_builds(part, inner)
        result = merge_values(result, part)
    services = document.get("services") or {}
    if isinstance(services, Override):
        services = strip_overrides(services)
    reader = _Services(path, folder, variables, services)
    expanded = {**document, "services": {name: reader.service(name) for name in services}}
    _root_files(expanded, folder)
    return dict(merge_values(result, expanded))


def _check_top_level(document: Document, path: Path) -> None:
    unknown = [k for k in document if k not in _TOP_LEVEL_KEYS and not k.startswith("x-")]
    if not unknown:
        return
    if "services" not in document and any(
        isinstance(v, dict) and {"image", "build"} & set(v) for v in document.values()
    ):
        raise ComposeError(
            f"{path} is a version 1 file, without `services:`", "write `services:` above, and indent the rest"
        )
    raise ComposeError(f"{path}: {unknown[0]} is not a Compose field{did_you_mean(unknown[0], _TOP_LEVEL_KEYS)}")


def did_you_mean(word: str, candidates: Iterable[str]) -> str:
    """Return "; did you mean X?" for the closest candidate, or "" if none is close."""
    near = difflib.get_close_matches(word.lower().strip(), candidates, 1)
    return f"; did you mean {near[0]}?" if near else ""


def _included(document: Document, folder: Path) -> list[Document]:
    entries = document.pop("include", None) or []
    if not isinstance(entries, list):
        raise ComposeError(f"include must be a list, not {describe_value(entries)}")
    result = []
    for number, entry in enumerate(entries):
        long = dict(entry) if isinstance(entry, dict) else {"path": entry}
        for key in ("path", "env_file", "project_directory"):
            value = long.get(key)
            if value is not None:
                items = [
                    short_syntax.absolute_path(str(v), folder) for v in (value if isinstance(value, list) else [value])
                ]
                long[key] = items[0] if key == "project_directory" else items
        if not long.get("path"):
            raise ComposeError(f"include[{number}] must name a file")
        result.append(long)
    return result


def _root_builds(document: Document, folder: Path) -> None:
    """Give the builds of an included project its folder as their default context, in place."""
    services = document.get("services")
    for service in services.values() if isinstance(services, dict) else ():
        if isinstance(service, dict) and isinstance(service.get("build"), dict):
            service["build"].setdefault("context", str(folder))


def _root_files(document: Document, folder: Path) -> None:
    """Make the paths of configs and secrets absolute, in place."""
    for part in ("configs", "secrets"):
        for entry in (document.get(part) or {}).values() if isinstance(document.get(part), dict) else ():
            if isinstance(entry, dict) and isinstance(entry.get("file"), str):
                entry["file"] = short_syntax.absolute_path(entry["file"], folder)


class _Services:
    """The services of one file. It resolves `extends` for each service that is asked for."""

    def __init__(self, path: Path, folder: Path, variables: Variables, services: Any) -> None:
        if not isinstance(services, dict):
            raise ComposeError(f"{path}: services must be a mapping, not {describe_value(services)}")
        self._path = path
        self._folder = folder
        self._variables = variables
        self._services = services

    def service(self, name: str, above: tuple[tuple[Path, str], ...] = ()) -> Any:
        """Return a service with its short syntax expanded, merged over the service that it extends.

        Raises:
            ComposeError: when it is not well formed, or extends itself or a missing service.
        """
        if name not in self._services:
            raise ComposeError(f"{self._path} has no service {name} to extend{did_you_mean(name, self._services)}")
        if (self._path, name) in above or len(above) > _MAX_EXTENDS_DEPTH:
            raise ComposeError(f"{self._path}: the service {name} extends itself")
        if not _SERVICE_NAME.fullmatch(name):
            raise ComposeError(f"{self._path}: services.{name}: use only letters, digits and . _ -")
        value = self._services[name]
        if isinstance(value, Override):
            path = f"services.{name}"
            return value if value.value is None else Override(short_syntax.service(value.value, path, self._folder))
        definition = short_syntax.service(value, f"services.{name}", self._folder)
        extends = definition.pop("extends", None)
        if extends is None:
            return definition
        source = {"service": extends} if isinstance(extends, str) else extends
        if not isinstance(source, dict) or not isinstance(source.get("service"), str):
            raise ComposeError(f"services.{name}.extends must name a service")
        reader = self._of(source["file"]) if source.get("file") else self
        below = reader.service(source["service"], (*above, (self._path, name)))
        return merge_values(below, definition)

    def _of(self, file: str) -> _Services:
        path = Path(short_syntax.absolute_path(str(file), self._folder))
        documents = yaml_tags.parse_all(yaml_tags.read(path), str(path))
        document = self._variables.fill(reduce(merge_values, documents, {}), "")
        return _Services(path, path.parent, self._variables, document.get("services") or {})
