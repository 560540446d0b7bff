"""Works out which services a command line selects, with their profiles and dependencies. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace

from cli.compose.errors import ComposeError
from cli.compose.load.definitions import fields_of, restarts_with
from cli.compose.load.project import LoadOptions, Project, did_you_mean, load
from kybern.document import Document


def load_with(options: LoadOptions, names: Collection[str]) -> Project:
    """Load a project. As in Compose, naming a service activates its profiles.

    Raises:
        ComposeError: when the files are invalid, or have no such service.
    """
    project = load(options)
    known = [*project.services, *project.inactive]
    for name in names:
        if name not in known:
            raise ComposeError(f"there is no service {name} in {project.name}{did_you_mean(name, known)}")
    profiles = [profile for name in names for profile in project.inactive.get(name, ())]
    return load(replace(options, profiles=[*options.profiles, *profiles])) if profiles else project


def needs(service: Document) -> set[str]:
    """Return the services that a service needs: by `depends_on`, `links`, `volumes_from` or a shared namespace."""
    links = (str(link) for key in ("links", "volumes_from") for link in service.get(key) or ())
    modes = (str(service.get(key) or "") for key in ("network_mode", "ipc", "pid"))
    shared = (mode.removeprefix("service:") for mode in modes if mode.startswith("service:"))
    return {*(service.get("depends_on") or ()), *(link.partition(":")[0] for link in links), *shared}


def with_dependencies(project: Project, names: Iterable[str]) -> list[str]:
    """Return these services, and all active ones that they need, directly or through others."""
    return reachable(names, lambda name: needs(project.services[name]) & project.services.keys())


def possible_tests(project: Project) -> list[str]:
    """Return the services that may be test runs: those that have no `restart`, and that no other service needs.

    A command that waits for an exit and names no service waits for these.
    """
    needed = {name for service in project.services.values() for name in needs(service)}
    return [name for name, service in project.services.items() if name not in needed and not service.get("restart")]


def awaited_tasks(project: Project, names: Iterable[str]) -> list[str]:
    """Return the services that must complete before one of these starts."""
    entries = (entry for name in names for entry in fields_of(project, name).named("depends_on").items())
    return [name for name, entry in entries if entry.text("condition") == "service_completed_successfully"]


def with_restarted(project: Project, names: Iterable[str]) -> list[str]:
    """Return these services, and those that depend on them with `restart: true`."""
    return with_dependents({name: restarts_with(project, name) for name in project.services}, names)


def with_dependents(after: Mapping[str, Collection[str]], names: Iterable[str]) -> list[str]:
    """Return these names, and all that depend on them. `after` has each name's dependencies."""
    return reachable(names, lambda name: [other for other, needed in after.items() if name in needed])


def reachable(names: Iterable[str], neighbours: Callable[[str], Iterable[str]]) -> list[str]:
    """Return the names, followed by all that can be reached from them through `neighbours`."""
    reached = list(dict.fromkeys(names))
    for name in reached:
        reached.extend(sorted(set(neighbours(name)).difference(reached)))
    return reached


def scaled(project: Project, words: Iterable[str]) -> Project:
    """Return the project with the replicas that `--scale` gives.

    Raises:
        ComposeError: when a word has another form than SERVICE=NUMBER.
    """
    services = dict(project.services)
    for word in words:
        name, _, number = word.partition("=")
        if not (number.isascii() and number.isdecimal()):
            raise ComposeError(f"--scale must be SERVICE=NUMBER, not {word!r}")
        if name not in services:
            raise ComposeError(f"--scale: there is no service {name}{did_you_mean(name, services)}")
        service = services[name] = {**services[name], "scale": int(number)}
        if isinstance(service.get("deploy"), dict):
            service["deploy"] = {**service["deploy"], "replicas": int(number)}
    return replace(project, services=services)
