"""The choices of `--https` and `--route-labels` from the command line, and their stored form. Pure.

The choices are stored with the project, so that a later `up` without the flags does not remove a site.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import msgspec

from cli.compose import naming
from cli.compose.errors import ComposeError
from cli.compose.load.project import did_you_mean
from kybern.api.records.compose.docker_network import INGRESS_READY_ONLY
from kybern.document import Document

# The end of the name of the ConfigMap. Projects may share a namespace, so the name also has that of the project.
_SUFFIX = ".https"
_KEY = "choices"
_FLAG = re.compile(r"([\w.-]+)(?::([0-9]{1,5}))?=(.*)")


class Site(msgspec.Struct, frozen=True):
    """One `--https`. An empty host removes the sites of the service."""

    service: str
    host: str
    port: int | None = None


class HttpsChoices(msgspec.Struct, frozen=True):
    """The sites from `--https`, and whether proxy labels become routes. `route_labels=None` means that they do."""

    sites: tuple[Site, ...] = ()
    route_labels: bool | None = None
    # Whether the cluster already has a ConfigMap of choices, which must then be kept up to date.
    stored: bool = False

    def on_top_of(
        self, owned: Mapping[tuple[str, str], Mapping[str, Any]], renamed: Mapping[str, str] | None = None
    ) -> HttpsChoices:
        """Merge these choices with those stored in the project's objects. A service's new flags replace its old ones.

        `renamed` has the new names of services, by the DNS labels of their old ones.

        Raises:
            ComposeError: when the record cannot be read.
        """
        earlier = _recorded(owned)
        new_names = renamed or {}
        before = (Site(new_names.get(naming.label(s.service), s.service), s.host, s.port) for s in earlier.sites)
        kept = (site for site in before if all(site.service != new.service for new in self.sites))
        sites = sorted((site for site in (*kept, *self.sites) if site.host), key=lambda site: site.host)
        route_labels = earlier.route_labels if self.route_labels is None else self.route_labels
        return HttpsChoices(tuple(sites), route_labels, earlier.stored)

    def documents(self, project: str, *, has_labels: bool) -> list[Document]:
        """Return the ConfigMap that stores the choices as a list, which is empty if there is nothing to store."""
        record = HttpsChoices(self.sites, self.route_labels if has_labels or self.stored else None, stored=True)
        needed = self.stored or self.sites or record.route_labels is False
        document: Document = {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": choices_name(project)[1]},
        }
        return [{**document, "data": {_KEY: msgspec.json.encode(record).decode()}}] if needed else []


def choices_name(project: str) -> tuple[str, str]:
    """Return the kind and name of the ConfigMap with a project's choices."""
    return "ConfigMap", f"compose.{project}{_SUFFIX}"


def parse_flags(https: Sequence[str], route_labels: bool | None, services: Collection[str]) -> HttpsChoices:
    """Parse the values of `--https` and `--route-labels` from one command line.

    Raises:
        ComposeError: when a flag is malformed, or names none of the `services`.
    """
    sites = []
    for text in https:
        if not (match := _FLAG.fullmatch(text)):
            raise ComposeError(f"--https must be SERVICE=HOST or SERVICE:PORT=HOST, not {text!r}")
        service, port, host = match.groups()
        if service not in services:
            raise ComposeError(f"--https: there is no service {service}{did_you_mean(service, services)}")
        sites.append(Site(service, host.lower(), int(port) if port else None))
    return HttpsChoices(tuple(sites), route_labels)


def _recorded(owned: Mapping[tuple[str, str], Mapping[str, Any]]) -> HttpsChoices:
    if name := next((name for kind, name in owned if kind == "ConfigMap" and name.endswith(_SUFFIX)), ""):
        record = owned["ConfigMap", name]
        try:
            return msgspec.json.decode(record.get("data", {}).get(_KEY, ""), type=HttpsChoices)
        except msgspec.DecodeError as error:
            hint = "delete it, and repeat the flags --https and --no-route-labels of earlier applies"
            raise ComposeError(f"the ConfigMap {name} cannot be read: {error}", hint) from error
    # Stored (0.2.0): it ignored proxy labels, so its projects keep ignoring them. Otherwise an upgrade would publish a
    # service, or take the ports of the project's own proxy away.
    labels = [document["metadata"]["labels"] for (kind, _), document in owned.items() if kind == "Service"]
    return HttpsChoices(route_labels=False if labels and all(INGRESS_READY_ONLY not in own for own in labels) else None)
