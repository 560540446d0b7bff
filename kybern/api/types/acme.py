"""What masters tell nodes about certificates from an ACME CA: a table in a ConfigMap, and a Secret for each host."""

from __future__ import annotations

import hashlib
from datetime import UTC, datetime
from typing import Annotated

import msgspec

from kybern.api.types.base import View
from kybern.key import Key

# The ConfigMap exists from the moment when ACME is turned on.
TABLE = Key("kube-system", "kybern-acme")
ENTRY = "table.json"
# Every node may read the Secrets of that namespace whose names begin like this. Tenants cannot, so naming another's
# host in an Ingress does not get them its key.
SECRET_PREFIX = "kybern-acme-tls-"  # noqa: S105 - a name
# "false" on an Ingress or a Gateway: its hosts get no certificates.
OPT_OUT = "kybern.io/acme"
# On a Namespace: how many times the usual number of orders it may make.
BUDGET_FACTOR = "kybern.io/acme-budget-factor"
CHALLENGE_PATH = "/.well-known/acme-challenge/"
CERT_MANAGER = Key("", "certificates.cert-manager.io")
# Every node watches each host's Secret, and the table must fit into a ConfigMap.
MAX_HOSTS = 1000
_MAX_NAME_LENGTH = 253

Host = Annotated[str, msgspec.Meta(pattern=r"\A[a-z0-9][a-z0-9.-]{0,252}\Z")]
Wildcard = Annotated[str, msgspec.Meta(pattern=r"\A\*\.[a-z0-9][a-z0-9.-]{0,250}\Z")]


class Attempts(View):
    """Requests to the CA that have failed in a row. Times are seconds since the epoch."""

    failures: int = 0
    next_attempt: Annotated[float, msgspec.Meta(ge=0, le=1e11)] = 0.0
    # From the CA's Retry-After; nothing shortens it.
    not_before: float = 0.0
    error: str = ""


class HostState(View):
    """A host that needs a certificate."""

    # Whether its Secret exists.
    issued: bool = False
    # Whether it has none yet, or one that is to be renewed.
    due: bool = False
    # When its namespace's budget has room for the order, in seconds since the epoch; 0 if it has.
    waits_until: Annotated[int, msgspec.Meta(ge=0, le=10**11)] = 0
    # Whether it is validated by DNS-01.
    dns: bool = False


class AcmeTable(View):
    """The hosts, and the failures with which the next leader goes on where this one stopped."""

    hosts: dict[Host, HostState] = {}
    # As `hosts`, for the certificates of wildcards.
    wildcards: dict[Wildcard, HostState] = {}
    # The hosts that a wildcard's certificate stands in for: those right under it, and its domain.
    covered: dict[Host, Wildcard] = {}
    # Of the account's key (RFC 7638); the answer to a challenge ends in it. Empty while ACME is off.
    thumbprint: Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9_-]{0,64}\Z")] = ""
    # Namespaces with hosts beyond `MAX_HOSTS`.
    over_limit: tuple[str, ...] = ()
    # The CA, and a digest of all settings, with which the attempts were made.
    directory: str = ""
    settings: str = ""
    account: Attempts = Attempts()
    # Failures of the DNS provider that are not one host's.
    provider: Attempts = Attempts()
    orders: dict[str, Attempts] = {}

    def certificates(self) -> dict[str, HostState]:
        """The hosts and wildcards that have, or are to get, a certificate of their own."""
        return self.hosts | self.wildcards

    def secrets(self) -> dict[str, Key]:
        """The Secret with the certificate of every host and wildcard."""
        return {host: secret_of(self.covered.get(host, host)) for host in (*self.certificates(), *self.covered)}

    def state(self, host: str) -> HostState | None:
        """That of the certificate for a host or a wildcard; None if it is not in the table."""
        return self.hosts.get(host) or self.wildcards.get(self.covered.get(host, host))

    def problem(self, host: str) -> str:
        """Why a host of the table does not get the certificate that is due; empty if nothing holds it up."""
        state, own = self.state(host) or HostState(), self.orders.get(self.covered.get(host, host), Attempts())
        attempts = self.account if self.account.error else self.provider if state.dns and self.provider.error else own
        reasons = [attempts.error] if attempts.error else []
        if state.waits_until > attempts.next_attempt:
            reasons.append(f"its namespace has used up its budget of orders (an administrator can set {BUDGET_FACTOR})")
        if not state.due or not reasons:
            return ""
        if seconds := max(attempts.next_attempt, own.next_attempt if attempts.failures else 0, state.waits_until):
            reasons.append(f"the next attempt is at {datetime.fromtimestamp(seconds, UTC):%F %T} UTC")
        return "; ".join(reasons)


def secret_of(host: str) -> Key:
    """The Secret with the certificate that is ordered for a host or a wildcard."""
    # No host begins with a hyphen.
    name = SECRET_PREFIX + host.replace("*", "-wildcard")
    if len(name) > _MAX_NAME_LENGTH:
        name = SECRET_PREFIX + hashlib.sha256(host.encode()).hexdigest()
    return Key(TABLE.namespace, name)


def is_certificate_secret(key: Key) -> bool:
    """Whether the Secret is one of those of `secret_of`."""
    return key.namespace == TABLE.namespace and key.name.startswith(SECRET_PREFIX)


def wants_certificates(annotations: dict[str, str], *, cert_manager: bool) -> bool:
    """Whether an Ingress or a Gateway leaves certificates to us. `cert_manager`: whether that is installed."""
    theirs = any(key.startswith("cert-manager.io/") or key == "kubernetes.io/tls-acme" for key in annotations)
    return annotations.get(OPT_OUT, "").strip().lower() != "false" and not (theirs and cert_manager)
