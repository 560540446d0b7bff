"""Decides a project's routes, and adjusts its services to the Ingress proxy, before the services are converted.

A *route* leads a host and path to a service, and becomes one Ingress, which the nodes' Ingress proxy serves. It is
*restricted* if it has a password, a login or an address list. `conversion.py` calls `plan`, which takes these steps:

1. Read the routes of `x-kybern.https` and `--https`, and those of Traefik's labels and nginx-proxy's variables.
2. Refuse a route that would be a way around another's restriction. In those checks, `guard` is the restricted route.
3. Find each route's port, merge the routes of one host and path, and build the Ingresses and their Secrets.
4. Drop the published ports 80 and 443, which the Ingress proxy needs, and the project's own Traefik or nginx-proxy if
   its labels have become routes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace

from cli.compose import naming
from cli.compose.convert.https import label_proxies, nginx_proxy, site_keys
from cli.compose.convert.https.routes import Login, Route, RouteError, documents, merge_routes
from cli.compose.convert.https.site_files import SiteFiles
from cli.compose.convert.https.traefik import PASSWORDS, TraefikLabels
from cli.compose.convert.https_choices import HttpsChoices
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.load.definitions import (
    fields_of,
    labels_of,
    listed_ports,
    network_owner,
    variables_of,
    web_ports,
)
from cli.compose.load.project import Project
from cli.compose.notes import Blocker, DataNote, Notes, Remark
from kybern.api.records.ingress.ingress_order import wildcard_of
from kybern.document import Document


@dataclass
class _Labelled:
    """The routes that Traefik's labels and nginx-proxy's variables ask for, and the services that run those proxies."""

    proxies: list[str]
    routes: list[Route] = field(default_factory=list)
    errors: list[RouteError] = field(default_factory=list)
    notes: Notes = field(default_factory=Notes)
    # The services whose labels keep some requests out, or may do so.
    restricted: set[str] = field(default_factory=set)
    # Those among them with a restriction that `routes` may lack.
    unclear: set[str] = field(default_factory=set)

    @property
    def origins(self) -> list[tuple[str, str]]:
        """The service and the field of each label or variable that asks for a route, even one that is invalid."""
        return [(r.service, r.field) for r in self.routes] + [(e.service, e.field) for e in self.errors]


def plan(
    project: Project, namespace: str, settings: ConvertOptions, files: SiteFiles
) -> tuple[Project, list[Document]]:
    """Return the project as it runs behind the Ingress proxy, and its routes' objects in the order to apply them.

    If any route cannot be served, there is a blocking note and no Ingress at all. With only that route missing, a
    shorter and perhaps unrestricted path would get its requests.

    Raises ComposeError if `x-kybern` is malformed.
    """
    notes = files.notes
    choices, labelled = settings.https, _read_labels(project, notes)
    stored_choices = choices.documents(project.name, has_labels=bool(labelled.origins))
    try:
        routes = site_keys.routes(project, choices, files)
        _require_clear_restrictions(routes)
        behind = {network_owner(project, route.service) for route in routes}
        guarded = [
            each for route in routes if route.service in labelled.restricted for each in _as_labelled(route, labelled)
        ]
        routes = [route for route in routes if route.service not in labelled.restricted]
        replaced: list[str] = []
        if _uses_labels(project, labelled, choices, behind, notes):
            for error in labelled.errors:
                notes.add(
                    error.service, error.field, Blocker(f"{error}; --no-route-labels runs the project without routes")
                )
            if labelled.errors:
                return project, stored_choices
            _require_no_way_around(routes, labelled.routes)
            notes.entries += labelled.notes.entries
            routes, replaced = [*routes, *labelled.routes], labelled.proxies
        routes += guarded
        if routes and (holder := _own_proxy(project, {*behind, *replaced})):
            raise routes[0].error(f"the Ingress proxy needs the ports 80 and 443, and {holder} publishes one of them")
        routes = merge_routes(
            _with_backend(project, _with_login(project, route, replaced), notes, settings)
            for route in routes
            if route.service not in replaced
        )
    except RouteError as error:
        notes.add(error.service, error.field, Blocker(str(error)))
        return project, stored_choices
    served = list(_served(routes, settings, notes))
    needed = {name for route in served for name in (route.access.users_secret, route.certificate)}
    objects = [secret for name, secret in files.secrets.items() if name in needed]
    objects += [document for route in served for document in documents(route, namespace)]
    project = _behind_ingress(project, routes, replaced, notes) if routes else project
    _note_open_ports(project, served, notes)
    _note_open_hosts(served, notes)
    return project, [*stored_choices, *objects]


def _served(routes: Sequence[Route], settings: ConvertOptions, notes: Notes) -> Iterator[Route]:
    """Yield the routes to serve. A copy of a project serves only its `--https` hosts; the file's are the original's."""
    original, named = settings.mounted.record.original, {site.host for site in settings.https.sites}
    for route in routes:
        if original is not None and route.host not in named:
            text = f"a copy does not serve {route.host}"
            if all(site.service != route.service for site in settings.https.sites):
                text += f"; --https {route.service}=HOST gives it a host of its own"
            notes.add(route.service, route.field, text)
        elif original is not None and route.host in original.hosts:
            notes.add(route.service, route.field, Blocker(f"{route.host} is a host of the original; name another"))
        else:
            yield route


def _as_labelled(route: Route, labelled: _Labelled) -> list[Route]:
    """Return the routes for a host that `--https` adds to a service: the paths and restrictions of its labels."""
    if route.field != "--https" or route.service in labelled.unclear:
        raise route.error(f"{route.host} would be a way around what its labels restrict; name the host there")
    own = (each for each in labelled.routes if each.service == route.service)
    return [replace(each, field=route.field, host=route.host, port=route.port or each.port) for each in own]


def _read_labels(project: Project, notes: Notes) -> _Labelled:
    proxies = label_proxies.find(project)
    labelled = _Labelled(proxies.services)
    labels = {service: labels_of(project, service) for service in project.services}
    visible = {
        service: own
        for service, own in labels.items()
        if proxies.required_labels.items() <= {(key.lower(), value.lower()) for key, value in own.items()}
    }
    traefik = TraefikLabels(visible, labelled.notes, by_default=proxies.exposes_by_default)
    for outcome in traefik.routes(proxies.entry_points):
        if isinstance(outcome, Route):
            labelled.routes.append(outcome)
        else:
            labelled.errors.append(outcome)
    for service in project.services:
        try:
            labelled.routes += nginx_proxy.routes(service, variables_of(project, service), labels[service])
        except RouteError as error:
            labelled.errors.append(error)
    for service, keys in traefik.unread.items():
        notes.add(service, "labels", f"{keys[0]} has no effect: only the HTTP routers of Traefik 2 and 3 are converted")
        if any("auth" in key or "list" in key for key in keys):
            labelled.unclear.add(service)
    if labelled.origins:
        labelled.errors += proxies.errors
    labelled.unclear |= {error.service for error in labelled.errors}
    labelled.unclear |= {route.service for route in labelled.routes if proxies.errors}
    labelled.restricted = labelled.unclear | {route.service for route in labelled.routes if route.access.restricted}
    return labelled


def _uses_labels(project: Project, labelled: _Labelled, choices: HttpsChoices, behind: set[str], notes: Notes) -> bool:
    """Return whether the proxy labels become routes. If they are ignored, add a note that says why."""
    if choices.route_labels is False:
        text: str = Remark("its routes get no Ingress until you apply with --route-labels")
    elif holder := _own_proxy(project, {*behind, *labelled.proxies}):
        text = f"its routes get no Ingress, because {holder} publishes port 80 or 443 itself"
    else:
        return bool(labelled.origins)
    for service, name in labelled.origins:
        notes.add(service, name, text)
    return False


def _own_proxy(project: Project, excluded: Collection[str]) -> str:
    """Return the first service outside `excluded` that publishes port 80 or 443, or "" if there is none."""
    return next((name for name in project.services if name not in excluded and web_ports(project, name)), "")


def _require_clear_restrictions(routes: Sequence[Route]) -> None:
    for guard in (route for route in routes if route.access.restricted):
        for route in (route for route in routes if route.access != guard.access and not route.redirect):
            is_twin = (route.field, route.place, route.service) == ("--https", guard.place, guard.service)
            if is_twin and route.access.restricted:
                problem = f"the hosts of {route.service} have different restrictions"
                raise route.error(f"{problem}; name {route.host} in {site_keys.FIELD} too, with those that it needs")
            # This host has no route for `/`, so its other paths go to the restricted wildcard route. The user would
            # take the whole host for protected, although this path is open.
            is_below = guard.place.covers(route.place._replace(host=wildcard_of(route.host)))
            if is_below and not route.stated and not any(each.place == (route.host, "/", False) for each in routes):
                problem = f"{route.place} does not get the {' and '.join(sorted(guard.stated))} of {guard.place}"
                raise route.error(f"{problem}; repeat that there, or set it to `false`")


def _require_no_way_around(named: Sequence[Route], labelled: Sequence[Route]) -> None:
    for guard in (route for route in named if route.access.restricted):
        for route in labelled:
            if not route.access.restricted and (route.service == guard.service or guard.covers(route)):
                problem = f"{route.place} would be a way around what {guard.field} of {guard.service} restricts"
                raise route.error(f"{problem}; name the host in {site_keys.FIELD} instead")


def _note_open_ports(project: Project, routes: Sequence[Route], notes: Notes) -> None:
    for route in (route for route in routes if route.stated and route.access.restricted):
        if project.services[route.service].get("network_mode") == "host":
            text = f"port {route.port} of its node is a way around the restrictions of {route.place}"
            notes.add(route.service, "network_mode", f"{text}, unless a firewall closes it")
        for port in fields_of(project, route.service).sections("ports"):
            if port.whole("target") == route.port and port.text("host_ip") in (None, "", "0.0.0.0", "::"):
                problem = f"its published port would be a way around the restrictions of {route.place}"
                notes.add(route.service, "ports", Blocker(f"{problem}; bind it to 127.0.0.1, or use `expose:`"))


def _note_open_hosts(routes: Sequence[Route], notes: Notes) -> None:
    """Add a note for each host that serves the same pages as a restricted route, without the restriction."""
    longest_first = sorted(routes, key=lambda route: -len(route.path))
    for guard in (route for route in routes if route.stated and route.access.restricted):
        for host in dict.fromkeys(route.host for route in routes):
            place = guard.place._replace(host=host)
            serving = next((route for route in longest_first if route.place.covers(place)), None)
            if serving is None or serving.redirect or (serving.service, serving.port) != (guard.service, guard.port):
                continue
            if not serving.access.restricted and (lacking := " and ".join(sorted(guard.stated - serving.stated))):
                problem = f"{place} leads to the same pages as {guard.place}, without its {lacking}"
                notes.add(
                    guard.service, guard.field, DataNote(f"{problem}; name both hosts there, or set that to `false`")
                )


def _with_login(project: Project, route: Route, replaced: Collection[str]) -> Route:
    """Return the route with its login server's host name resolved to a service of the project, as Docker would."""
    if (login := route.access.login) is None:
        return route
    for name, definition in project.services.items():
        if name not in replaced and login.host in (name.lower(), str(definition.get("container_name", name)).lower()):
            if name == route.service and route.inherits_login:
                # The login service does not inherit the login: visitors must reach its pages in order to sign in.
                return replace(route, access=replace(route.access, login=None))
            login = replace(login, service=network_owner(project, name))
            return replace(route, access=replace(route.access, login=login))
    if "." not in login.host:
        key = "login" if route.stated else "forwardauth.address"
        raise route.error(f"{key} names {login.host}, which is no service of this project; write NAME.NAMESPACE.svc")
    return route


def _with_backend(project: Project, route: Route, notes: Notes, settings: ConvertOptions) -> Route:
    """Return the route with its port filled in, and with the service that owns the network namespace as backend."""
    port = route.port
    if port is None:
        ports = listed_ports(project, route.service)
        if not ports and (image := settings.images.get(naming.label(route.service))) is not None:
            ports = {number for number, protocol in image.facts.ports if protocol == "TCP"}
        if len(ports) > 1 and 80 not in ports:
            raise route.error(
                f"{route.host} needs a port, because the service has {', '.join(map(str, sorted(ports)))}"
            )
        if not ports:
            notes.add(
                route.service, route.field, f"{route.host} leads to the port that the image exposes, or else to 80"
            )
        port = min(ports) if len(ports) == 1 else 80
    service = network_owner(project, route.service)
    if project.services[service].get("network_mode") == "none":
        raise route.error(f"{route.host} cannot lead to a service with `network_mode: none`")
    protocol = "HTTPS" if port == 443 and route.backend_protocol == "HTTP" else route.backend_protocol
    return replace(route, service=service, port=port, backend_protocol=protocol)


def _behind_ingress(project: Project, routes: Sequence[Route], replaced: Collection[str], notes: Notes) -> Project:
    services = {}
    targets: list[Route | Login] = [*routes, *(route.access.login for route in routes if route.access.login)]
    for name, definition in project.services.items():
        if name in replaced:
            text = "left out: the Ingress proxy takes its place. Configuration in its named volumes is not read"
            notes.add(name, "image", text)
            continue
        service = services[name] = dict(definition)
        if taken := web_ports(project, name):
            service["ports"] = [port for port in service["ports"] if port not in taken]
            notes.add(name, "ports", Remark("the Ingress proxy has the ports 80 and 443, and passes its requests on"))
        if ports := [str(target.port) for target in targets if target.service == name]:
            service["expose"] = [*fields_of(project, name).texts("expose"), *ports]
        if isinstance(service.get("depends_on"), dict):
            service["depends_on"] = {key: value for key, value in service["depends_on"].items() if key not in replaced}
        service |= _without_passwords(service)
        if isinstance(service.get("deploy"), dict):
            service["deploy"] = service["deploy"] | _without_passwords(service["deploy"])
    return replace(project, services=services)


def _without_passwords(section: Document) -> Document:
    """Return a section's `labels` without Traefik's password hashes.

    Labels become annotations, which are visible to users who may not read Secrets.
    """
    labels = section.get("labels")
    return {"labels": {key: value for key, value in labels.items() if not PASSWORDS.fullmatch(key)}} if labels else {}
