"""Reads a service's labels, variables and ports from its definition and its files, without converting anything."""

from __future__ import annotations

from pathlib import Path

from cli.compose.load.fields import Fields
from cli.compose.load.interpolation import env_file
from cli.compose.load.project import Project
from kybern.api.types.ingresses import DEFAULT_PORTS
from kybern.document import Document


def declared_name(key: str, definition: object) -> str:
    """Return the `name` of a volume, network, config or secret, or else its key in the file."""
    fields = definition if isinstance(definition, dict) else {}
    external = fields.get("external")
    return str(fields.get("name") or (external.get("name") if isinstance(external, dict) else None) or key)


def is_external(part: str, key: str, definition: object) -> bool:
    """Return whether the file declares a volume, network, config or secret external. Raises ComposeError."""
    return isinstance(definition, dict) and Fields(definition, f"{part}.{key}").external()


def fields_of(project: Project, service: str) -> Fields:
    """Return a fresh `Fields` of a service. Reading from it marks nothing as read for other callers."""
    return Fields(project.services[service], f"services.{service}")


def labels_of(project: Project, service: str) -> dict[str, str]:
    """Return a service's labels, from `label_file`, `labels` and Swarm's `deploy.labels`."""
    fields = fields_of(project, service)
    files = [env_file(Path(path), {}) for path in fields.texts("label_file")]
    parts = (*files, fields.pairs("labels"), fields.section("deploy").pairs("labels"))
    return {name: value or "" for part in parts for name, value in part.items()}


def variables_of(project: Project, service: str) -> dict[str, str]:
    """Return a service's environment variables, from `env_file` and `environment`."""
    fields = fields_of(project, service)
    own = fields.pairs("environment")
    values: dict[str, str | None] = {}
    for entry in fields.sections("env_file"):
        if (path := Path(entry.text("path") or "")).is_file():
            known = {k: v for part in (values, own, project.variables) for k, v in part.items() if v is not None}
            values |= env_file(path, known, raw=entry.text("format") == "raw")
    return {name: project.variables.get(name, "") if text is None else text for name, text in (values | own).items()}


def as_given(project: Project, service: str) -> Document:
    """Return a service's definition in a form that is the same in every checkout, to tell whether it was edited.

    It leaves out the paths of files and the build settings. It includes the resolved variables and labels, and the
    top-level networks, volumes, configs and secrets that the service uses.
    """
    fields = fields_of(project, service)
    with_paths = ("build", "develop", "env_file", "label_file", "extends")
    given = {key: value for key, value in project.services[service].items() if key not in with_paths}
    mounts = given.get("volumes") or {}
    given["volumes"] = {at: {**m, "source": ""} if m.get("type") == "bind" else m for at, m in mounts.items()}
    named: Document = {
        "networks": {name: project.networks.get(name) for name in fields.named("networks") or ("default",)}
    }
    named["volumes"] = [project.volumes.get(str(mount.get("source"))) for mount in given["volumes"].values()]
    for key, definitions in (("configs", project.configs), ("secrets", project.secrets)):
        sources = (definitions.get(entry["source"]) or {} for entry in (given.get(key) or {}).values())
        named[key] = [{**definition, "file": ""} for definition in sources]
    return given | {"environment": variables_of(project, service), "read": [labels_of(project, service), named]}


def network_owner(project: Project, service: str) -> str:
    """Return the service whose network this one uses: itself, unless `network_mode` names another."""
    modes = {f"service:{name}": name for name in project.services}
    modes |= {f"container:{each.get('container_name', '')}": name for name, each in project.services.items()}
    # Follow a chain of `network_mode`. No chain is longer than the number of services, and a cycle must end too.
    for _ in project.services:
        service = modes.get(str(project.services[service].get("network_mode")), service)
    return service


def listed_ports(project: Project, service: str) -> set[int]:
    """Return the container's TCP ports from `ports:` and `expose:`."""
    fields = fields_of(project, service)
    exposed = (text.removesuffix("/tcp") for text in fields.texts("expose"))
    targets = (port.whole("target") for port in fields.sections("ports") if port.text("protocol") in (None, "tcp"))
    return {*filter(None, targets), *(int(text) for text in exposed if text.isdecimal())}


def web_ports(project: Project, service: str) -> list[Document]:
    """Return the entries of `ports:` that publish port 80 or 443 on all addresses."""
    ports = zip(
        fields_of(project, service).sections("ports"), project.services[service].get("ports") or (), strict=True
    )
    return [
        entry
        for port, entry in ports
        if port.whole("published") in DEFAULT_PORTS.values()
        and (port.text("protocol") or "tcp").lower() == "tcp"
        and port.text("host_ip") in (None, "", "0.0.0.0", "::")
    ]


def linked(project: Project, service: str) -> list[str]:
    """Return the services that a service's `links` name."""
    return [str(link).partition(":")[0] for link in project.services[service].get("links") or ()]


def lenders(project: Project, service: str) -> list[str]:
    """Return the services whose volumes, `ipc` or `pid` a service shares."""
    definition = project.services[service]
    modes = (str(definition.get(key) or "") for key in ("ipc", "pid"))
    shared = [mode.removeprefix("service:") for mode in modes if mode.startswith("service:")]
    return [*(str(each).partition(":")[0] for each in definition.get("volumes_from") or ()), *shared]


def restarts_with(project: Project, service: str) -> list[str]:
    """Return the services with which a service is restarted: by `depends_on.restart`, or because it has a link."""
    entries = fields_of(project, service).named("depends_on")
    links = (name for name in linked(project, service) if name not in entries)
    return [*(name for name, entry in entries.items() if entry.flag("restart")), *links]
