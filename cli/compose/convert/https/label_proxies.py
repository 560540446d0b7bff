"""Finds a project's own Traefik or nginx-proxy, which would read its routes from Docker's labels and variables.

The Ingress proxy replaces such a service. Its command, variables and mounted files are therefore searched for access
restrictions, which would otherwise be lost silently.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from cli.compose.convert.https.routes import RouteError
from cli.compose.convert.https.traefik import USUAL_ENTRY_POINTS
from cli.compose.load.definitions import fields_of, variables_of, web_ports
from cli.compose.load.project import Project

_TRAEFIK = re.compile(r"(.*/)?traefik([:@][^/]*)?")
_COMPANION = re.compile(r"acme-companion|letsencrypt-nginx-proxy-companion")
# Where nginx-proxy expects Docker's socket, whatever its image is called.
_NGINX_PROXY_SOCKET = "/tmp/docker.sock"  # noqa: S108
_DOCKER_PROVIDER = re.compile(r"providers\.(docker|swarm)|^\s*(docker|swarm):", re.MULTILINE)
_ENTRY_POINT = re.compile(r"entrypoints\.([\w-]+)\.address[= ]:([0-9]+)")
_OPT_IN = re.compile(r"exposedbydefault\W+false")
_CONSTRAINT = re.compile(r"constraints[= ]label\(`([^`]+)`, *`([^`]*)`\)(?! *[&|])")
_TRAEFIK_RESTRICTION = re.compile(r"middlewares|clientauth|routers|constraints|asdefault")
_NGINX_RESTRICTION = re.compile(r"\b(auth_basic|auth_request|deny|ssl_verify_client|limit_\w+|return\s+4\d\d)\b")
_NGINX_RESTRICTING_FILE = re.compile(r"htpasswd|network_internal|ca\.crt")
_CONFIGURATION_SUFFIXES = (".yml", ".yaml", ".toml")
_MAX_FILE_BYTES = 1_000_000


@dataclass
class LabelProxies:
    """The settings of a project's own proxies that affect its labels. The defaults suit a proxy outside the project."""

    services: list[str] = field(default_factory=list)
    entry_points: frozenset[str] = USUAL_ENTRY_POINTS
    exposes_by_default: bool = True
    # The labels, in lower case, without which Traefik's `constraints` make it ignore a service.
    required_labels: dict[str, str] = field(default_factory=dict)
    errors: list[RouteError] = field(default_factory=list)


def find(project: Project) -> LabelProxies:
    """Find the project's label-driven proxies, and the companion services that order their certificates."""
    proxies = LabelProxies()
    for service in project.services:
        fields = fields_of(project, service)
        image = fields.text("image") or ""
        targets = [mount.text("target") or "" for mount in fields.named("volumes").values()]
        try:
            if _COMPANION.search(image):
                proxies.services.append(service)
            elif _TRAEFIK.fullmatch(image):
                _read_traefik(project, service, proxies, has_socket=any("docker.sock" in path for path in targets))
            elif _NGINX_PROXY_SOCKET in targets and (
                web_ports(project, service) or re.search("nginx|docker-gen", image)
            ):
                _read_nginx_proxy(project, service, proxies, targets)
        except OSError as error:
            proxies.services.append(service)
            proxies.errors.append(
                RouteError(service, "volumes", f"{error.filename} may restrict access, and cannot be read")
            )
    return proxies


def _read_traefik(project: Project, service: str, proxies: LabelProxies, *, has_socket: bool) -> None:
    variables = (f"{name.replace('_', '.')}={value}" for name, value in variables_of(project, service).items())
    files = (_text(path) for path in _files(project, service) if path.suffix in _CONFIGURATION_SUFFIXES)
    command = " ".join(fields_of(project, service).texts("command"))
    text = "\n".join((command, *variables, *files, *_configs(project, service))).lower()
    if not has_socket and not _DOCKER_PROVIDER.search(text):
        return
    proxies.exposes_by_default &= not _OPT_IN.search(text)
    proxies.required_labels |= dict(_CONSTRAINT.findall(text))
    if entry_points := _ENTRY_POINT.findall(text):
        public = {str(port["target"]) for port in web_ports(project, service)}
        proxies.entry_points = frozenset(name for name, port in entry_points if port in public)
    _add(project, service, proxies, _TRAEFIK_RESTRICTION.search(_CONSTRAINT.sub("", text)))


def _read_nginx_proxy(project: Project, service: str, proxies: LabelProxies, targets: list[str]) -> None:
    files = list(_files(project, service))
    texts = (_text(path) for path in files if path.suffix not in (".key", ".pem", ".crt"))
    named = _NGINX_RESTRICTING_FILE.search("\n".join((*targets, *map(str, files))))
    _add(
        project, service, proxies, named or _NGINX_RESTRICTION.search("\n".join((*texts, *_configs(project, service))))
    )


def _add(project: Project, service: str, proxies: LabelProxies, restriction: re.Match[str] | None) -> None:
    proxies.services.append(service)
    if restriction:
        message = (
            f"the proxy's own configuration has {restriction[0]!r}, which may restrict access and cannot be converted"
        )
        proxies.errors.append(RouteError(service, "image", message))
    elif not web_ports(project, service):
        message = "the proxy does not publish port 80 or 443 on all addresses, as the Ingress proxy would"
        proxies.errors.append(RouteError(service, "ports", message))


def _files(project: Project, service: str) -> Iterator[Path]:
    """Yield the files that a service bind-mounts, and those at the top of its build context."""
    fields = fields_of(project, service)
    for mount in fields.named("volumes").values():
        source = Path(mount.text("source") or "")
        if mount.text("type") != "bind":
            continue
        if source.is_file() or source.suffix in (*_CONFIGURATION_SUFFIXES, ".conf"):
            yield source
        elif source.is_dir():
            yield from (path for path in source.rglob("*") if path.is_file())
    if context := fields.section("build").text("context"):
        yield from (path for path in Path(context).glob("*") if path.is_file())


def _configs(project: Project, service: str) -> Iterator[str]:
    for entry in fields_of(project, service).named("configs").values():
        definition = project.configs.get(entry.text("source") or "") or {}
        yield _text(Path(definition["file"])) if "file" in definition else str(definition.get("content", ""))


def _text(path: Path) -> str:
    """Return a file's text without its comment lines."""
    with path.open(errors="replace") as file:
        return re.sub(r"(?m)^[ \t]*#.*", "", file.read(_MAX_FILE_BYTES))
