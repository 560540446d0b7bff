"""Loads a project: interpolates variables, resolves `include` and `extends`, and merges files."""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from kybern.compose import spelling, text
from kybern.compose.errors import ComposeError
from kybern.compose.fields import said
from kybern.compose.merging import merged, plain
from kybern.compose.text import Document, Override
from kybern.compose.variables import Variables, env_file

# What `docker compose` looks for, in this order; the second of a pair overrides the first.
_NAMES = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
_PARTS = ("services", "volumes", "networks", "configs", "secrets")
_TOP = (*_PARTS, "name", "version", "include", "models")
_SERVICE_NAME = re.compile(r"[A-Za-z0-9._-]+")
_MOST_EXTENDED = 20


@dataclass(frozen=True)
class Asked:
    """Command-line options; `environment` holds the shell's variables."""

    files: Sequence[Path]
    environment: Mapping[str, str] = field(default_factory=dict)
    name: str = ""
    profiles: Sequence[str] = ()
    env_files: Sequence[Path] = ()


@dataclass(frozen=True)
class Project:
    """A project in long form; every path in it is absolute."""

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
    variables: Mapping[str, str] = field(default_factory=dict)
    models: bool = False


def load(asked: Asked) -> Project:
    """Read a project.

    Raises:
        ComposeError: naming the file, the field and the rule that it breaks.
    """
    files = [found for path in asked.files for found in _files(path)]
    folder = files[0].absolute().parent
    values = _environment(folder, asked)
    variables = Variables(values)
    document: Document = {}
    for path in files:
        document = merged(document, _read(path.absolute(), folder, variables))
    document = plain(document)
    services = document.get("services") or {}
    if not services:
        raise ComposeError(f"{files[0]} has no services", "a Compose file names them below `services:`")
    wanted = {*asked.profiles, *filter(None, re.split(r"[,\s]+", values.get("COMPOSE_PROFILES", "")))}
    profiles = {name: [str(p) for p in service.get("profiles") or ()] for name, service in services.items()}
    inactive = {n: p for n, p in profiles.items() if p and "*" not in wanted and not wanted & set(p)}
    return Project(
        name=_project_name(asked.name or values.get("COMPOSE_PROJECT_NAME") or document.get("name") or folder.name),
        services={n: s for n, s in services.items() if n not in inactive},
        folder=folder,
        **{part: document.get(part) or {} for part in _PARTS[1:]},
        inactive=inactive,
        missing=list(variables.missing),
        variables=values,
        models=bool(document.get("models")),
    )


def _files(path: Path) -> list[Path]:
    """The given file, or a folder's Compose file and its override file."""
    if not path.is_dir():
        return [path]
    for name in _NAMES:
        if (path / name).exists():
            stem = name.partition(".")[0]
            above = (path / f"{stem}.override.{end}" for end in ("yaml", "yml"))
            return [path / name, *(p for p in above if p.exists())][:2]
    raise ComposeError(f"{path} has none of {', '.join(_NAMES)}", "name the file: --compose FILE")


def _environment(folder: Path, asked: Asked) -> dict[str, str]:
    """Collect variables; the shell takes precedence over files."""
    known = dict(asked.environment)
    values: dict[str, str] = {}
    default = folder / ".env"
    for path in asked.env_files or ([default] if default.is_file() else []):
        found = env_file(path, {**values, **known})
        values |= {k: v for k, v in found.items() if v is not None}
    return {**values, **known}


def _project_name(name: str) -> str:
    """The project name, reduced to lower-case letters, digits and hyphens."""
    label = re.sub(r"[^a-z0-9-]+", "-", str(name).lower()).strip("-")[:63].rstrip("-")
    if not label:
        raise ComposeError(f"{name!r} is not a valid project name", "name it: --project-name NAME")
    return label


def _read(path: Path, folder: Path, variables: Variables, above: tuple[Path, ...] = ()) -> Document:
    """One file in long form, on top of those that it includes."""
    if path in above:
        raise ComposeError(f"{path} includes itself")
    document: Document = text.parse(text.read(path), str(path))
    _check_top(document, path)
    document = variables.fill(document, "")
    result: Document = {}
    for entry in _included(document, folder):
        inner = Path(entry["project_directory"]) if entry.get("project_directory") else Path(entry["path"][0]).parent
        known = variables.values
        for file in entry.get("env_file") or ([inner / ".env"] if (inner / ".env").is_file() else []):
            found = env_file(Path(file), known)
            known = {**{k: v for k, v in found.items() if v is not None}, **known}
        part: Document = {}
        scoped = Variables(known)
        for included in entry["path"]:
            part = merged(part, _read(Path(included), inner, scoped, (*above, path)))
        variables.missing |= scoped.missing
        result = merged(result, part)
    services = document.get("services") or {}
    if isinstance(services, Override):
        services = plain(services)
    reader = _Services(path, folder, variables, services)
    own = {**document, "services": {name: reader.service(name) for name in services}}
    _root_files(own, folder)
    return dict(merged(result, own))


def _check_top(document: Document, path: Path) -> None:
    unknown = [k for k in document if k not in _TOP and not k.startswith("x-")]
    if not unknown:
        return
    if "services" not in document and any(
        isinstance(v, dict) and {"image", "build"} & set(v) for v in document.values()
    ):
        raise ComposeError(
            f"{path} is a version 1 file, without `services:`", "write `services:` above, and indent the rest"
        )
    raise ComposeError(f"{path}: {unknown[0]} is not a Compose field{meant(unknown[0], _TOP)}")


def meant(word: str, known: Iterable[str]) -> str:
    """A "did you mean" hint, if there is a close match."""
    near = difflib.get_close_matches(word.lower().strip(), known, 1)
    return f"; did you mean {near[0]}?" if near else ""


def _included(document: Document, folder: Path) -> list[Document]:
    entries = document.pop("include", None) or []
    if not isinstance(entries, list):
        raise ComposeError(f"include must be a list, not {said(entries)}")
    result = []
    for number, entry in enumerate(entries):
        long = dict(entry) if isinstance(entry, dict) else {"path": entry}
        for key in ("path", "env_file", "project_directory"):
            value = long.get(key)
            if value is not None:
                items = [spelling.rooted(str(v), folder) for v in (value if isinstance(value, list) else [value])]
                long[key] = items[0] if key == "project_directory" else items
        if not long.get("path"):
            raise ComposeError(f"include[{number}] must name a file")
        result.append(long)
    return result


def _root_files(document: Document, folder: Path) -> None:
    """Make the paths of configs and secrets absolute, in place."""
    for part in ("configs", "secrets"):
        for entry in (document.get(part) or {}).values() if isinstance(document.get(part), dict) else ():
            if isinstance(entry, dict) and isinstance(entry.get("file"), str):
                entry["file"] = spelling.rooted(entry["file"], folder)


class _Services:
    """The services of one file, each on top of what it extends."""

    def __init__(self, path: Path, folder: Path, variables: Variables, services: Any) -> None:
        if not isinstance(services, dict):
            raise ComposeError(f"{path}: services must be a mapping, not {said(services)}")
        self._path = path
        self._folder = folder
        self._variables = variables
        self._services = services

    def service(self, name: str, above: tuple[tuple[Path, str], ...] = ()) -> Any:
        """A service in long form.

        Raises:
            ComposeError: when it is not well formed, or extends itself or a missing service.
        """
        if name not in self._services:
            raise ComposeError(f"{self._path} has no service {name} to extend{meant(name, self._services)}")
        if (self._path, name) in above or len(above) > _MOST_EXTENDED:
            raise ComposeError(f"{self._path}: the service {name} extends itself")
        if not _SERVICE_NAME.fullmatch(name):
            raise ComposeError(f"{self._path}: services.{name}: use only letters, digits and . _ -")
        value = self._services[name]
        if isinstance(value, Override):
            return value
        own = spelling.service(value, f"services.{name}", self._folder)
        extends = own.pop("extends", None)
        if extends is None:
            return own
        source = {"service": extends} if isinstance(extends, str) else extends
        if not isinstance(source, dict) or not isinstance(source.get("service"), str):
            raise ComposeError(f"services.{name}.extends must name a service")
        reader = self._of(source["file"]) if source.get("file") else self
        below = reader.service(source["service"], (*above, (self._path, name)))
        # Dependencies are not inherited.
        return merged({k: v for k, v in below.items() if k not in ("depends_on", "links", "volumes_from")}, own)

    def _of(self, file: str) -> _Services:
        path = Path(spelling.rooted(str(file), self._folder))
        document = self._variables.fill(text.parse(text.read(path), str(path)), "")
        return _Services(path, path.parent, self._variables, document.get("services") or {})
