"""All annotations of one Ingress as the lines of its backends, and the report of what is not done. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kybern import reasons
from kybern.api.records.ingress import ingress_annotations
from kybern.api.records.ingress.ingress_annotations import PASSWORD_EXCEPT
from kybern.api.types.ingresses import IGNORED, BackendPort, Ingress
from kybern.key import Key
from node.proxy.ingress.backends.services import Services
from node.proxy.ingress.config.annotations import directives, nginx, redirects, responses
from node.proxy.ingress.config.annotations.auth import Authentication
from node.proxy.ingress.config.annotations.error_pages import SitePage
from node.proxy.ingress.config.annotations.limits import LimitTables
from node.proxy.ingress.config.annotations.text import digest
from node.proxy.ingress.config.forwarding import CLIENT, SECURE
from node.proxy.ingress.config.ownership import Problems, Source

CLOSED = (
    "http-request return status 403 content-type text/plain string "
    '"this Ingress has an access-control annotation that is not implemented\\n"'
)
# The defaults of the configuration.
_SERVER_TIMEOUT_MS = 60_000
_TUNNEL_TIMEOUT_MS = 3_600_000
# Guards that hold for all rules of the Ingress's hosts, also for those of other Ingresses.
_OF_THE_HOST = ("/auth-tls-secret", "/server-snippet", "/server-snippets")


class Policy:
    """Making one notes the annotations' problems."""

    def __init__(
        self,
        ingress: Ingress,
        folder: str,
        problems: Problems,
        tables: LimitTables,
        *,
        redirect: bool,
        with_limits: bool,
    ) -> None:
        """`with_limits` says whether the rate limits of ingress-nginx apply."""
        self._tables = tables
        self._redirect = redirect
        self._source = Source("Ingress", ingress.key)
        self._hosts = {rule.host.lower().rstrip(".") for rule in ingress.spec.rules} or {""}
        self._by_wildcard = bool(ingress.spec.tls) or any(host[:1] in ("", "*") for host in self._hosts)
        self._folder = folder
        self._problems = problems
        self._admission: list[str] | None = None
        annotations = ingress.metadata.annotations
        self.nginx = nginx.parse(annotations, ingress.namespace, with_limits=with_limits)
        self._common = ingress_annotations.options_of(
            {k: v for k, v in annotations.items() if k not in self.nginx.read}
        )
        # Whether all its rules answer 403.
        self.closed = bool(self._common.unsupported or self.nginx.closing)
        self.closes_hosts = any(key.endswith(_OF_THE_HOST) for key in self._common.unsupported)
        # The files that its lines name.
        self.lists: dict[str, str] = {}
        self._report()
        self.page = SitePage(self._source, annotations, folder, problems)
        self._responses = list(responses.lines(annotations, self._ignore))
        self._without_password = ingress_annotations.networks_in(annotations.get(PASSWORD_EXCEPT, ""))
        if annotations.get(PASSWORD_EXCEPT) and not self._without_password:
            self._ignore(PASSWORD_EXCEPT, "it must be a list of addresses or CIDR ranges")

    @property
    def guarded(self) -> bool:
        """Whether some clients must be kept out."""
        return self.closed or self._common.guarded or bool(self.nginx.basic_auth or self.nginx.external_auth)

    def _ignore(self, key: str, why: str) -> None:
        self._problems.add(self._source, reasons.INVALID_ANNOTATION, f"the annotation {key} is ignored, as {why}")

    def _report(self) -> None:
        refusals = [f"the annotation {key} is refused, as {why}" for key, why in self.nginx.closing.items()]
        if refusals:
            refusals[-1] += ", so the rules answer 403"
        if self._common.unsupported:
            refusals.append(ingress_annotations.refusal(self._common.unsupported))
        if self.nginx.canary:
            refusals.append("canaries are not supported, so it is not served; an HTTPRoute has weights")
        if refusals:
            self._problems.add(self._source, reasons.UNSUPPORTED_ANNOTATION, "; ".join(refusals))
        if self.nginx.invalid:
            texts = (f"the annotation {key} is ignored, as {why}" for key, why in self.nginx.invalid.items())
            self._problems.add(self._source, reasons.INVALID_ANNOTATION, "; ".join(texts))
        if ignored := sorted([*self._common.ignored, *self.nginx.dispensed]):
            self._problems.add(self._source, IGNORED, f"these annotations are ignored: {_abridged(ignored)}")

    def admission(self, services: Services, auth: Authentication) -> list[str]:
        """The lines that decide whether a request gets to a backend."""
        if self._admission is None:
            try:
                self._admission = [CLOSED] if self.closed else list(self._admit(services, auth))
            except ValueError as error:
                self._problems.add(self._source, reasons.AUTHENTICATION_UNUSABLE, f"the rules answer 403: {error}")
                self._admission = [CLOSED]
        return self._admission

    def _admit(self, services: Services, auth: Authentication) -> Iterator[str]:
        common = self._common
        for word, lists in (("unless", common.allowed), ("if", common.denied)):
            for networks in lists:
                yield f"http-request deny {word} {self._client_in(networks)}"
        if common.https_only:
            yield f"http-request deny unless {SECURE}"
        yield from redirects.backend_lines(self.nginx, everywhere=self._redirect, by_wildcard=self._by_wildcard)
        yield from directives.before_auth(self.nginx)
        if self.nginx.limits is not None:
            yield from self._tables.lines(self._source, self.nginx.limits)
        if self.nginx.basic_auth is not None:
            exempt = [self._client_in(self._without_password)] if self._without_password else []
            yield from auth.basic(self._source, self.nginx.basic_auth, exempt)
        if self.nginx.external_auth is not None:
            yield from auth.external(self._source, self.nginx.external_auth, self._hosts, services)
        yield from self.page.lines()
        self.lists |= self.page.files

    def _client_in(self, networks: Iterable[str]) -> str:
        text = "".join(f"{network}\n" for network in networks)
        name = f"addresses{digest(text)}.list"
        self.lists[name] = text
        return f"{{ {CLIENT} -f {self._folder}/{name} }}"

    def for_rule(self, path: str, prefix: str) -> tuple[str, ...]:
        """The lines that shape the requests and responses of a rule; `path` is empty for a default backend."""
        lines = [*directives.after_auth(self.nginx, path, prefix), *self._responses]
        # HAProxy has one timeout for both directions.
        send = self.nginx.send_timeout_ms
        if timeout := self._common.timeout_ms or (send if send > _SERVER_TIMEOUT_MS else 0):
            lines.append(f"timeout server {timeout}")
        if timeout > _TUNNEL_TIMEOUT_MS:
            lines.append(f"timeout tunnel {timeout}")
        return tuple(lines)

    def servers(self, services: Services, service: Key, port: BackendPort) -> list[str]:
        """The servers for a port of a Service. A cookie must name a pod, not the cluster address."""
        options = self.nginx
        return services.servers(
            service,
            port.name or port.number,
            options.server_options,
            by_address=options.cookie is None or options.service_upstream,
            by_endpoint=not options.service_upstream,
        )


def _abridged(keys: Iterable[str]) -> str:
    """Sorted keys, with each prefix only once: an event is short."""
    names: dict[str, list[str]] = {}
    for key in keys:
        prefix, slash, name = key.rpartition("/")
        names.setdefault(prefix + slash, []).append(name)
    return "; ".join(prefix + ", ".join(group) for prefix, group in names.items())
