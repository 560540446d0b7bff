"""Works out which clients the restrictions of a site or a published port admit. Pure.

A *guard* is a kind of restriction, such as a password, and an *audience* is the set of clients that pass all guards of
an Ingress or a Service. `gains.py` uses `Audience.includes` to tell whether a change admits any further client.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from ipaddress import ip_network
from typing import Any

from kybern.api.records.ingress.ingress_annotations import (
    NGINX,
    PASSWORD_EXCEPT,
    RATE_LIMIT,
    in_maintenance,
    options_of,
)
from kybern.api.types.network import SOURCE_RANGES

_Document = Mapping[str, Any]


class Guard(Enum):
    """The kinds of restriction that keep some clients out. The values are used in messages."""

    IDENTITY = "password or login"
    ADDRESSES = "list of addresses"
    RATE = "rate limit"
    MAINTENANCE = "maintenance page"
    # A restricting annotation that the proxy does not implement, and for which it closes the route.
    OTHER = "restriction"


@dataclass(frozen=True)
class Audience:
    """The set of clients that a site or port admits, described by its guards. Without guards, it is everybody."""

    guards: frozenset[Guard] = frozenset()
    # The credentials that pass `IDENTITY`: each user with their password hash, "login" for an external login, and the
    # addresses that need no password.
    credentials: frozenset[str] = frozenset()
    # A client must be in one network of each of the `allowed` lists, and in none of the `denied` networks.
    allowed: tuple[tuple[str, ...], ...] = ()
    denied: tuple[str, ...] = ()

    def includes(self, other: Audience) -> bool:
        """Return whether this audience contains every client of the other audience."""
        return self.guards <= other.guards and not self.widened_in(other)

    def widened_in(self, other: Audience) -> frozenset[Guard]:
        """Return the guards that both audiences have, and that admit more clients in `other`."""
        is_as_limited = all(any(_within(theirs, own) for theirs in other.allowed) for own in self.allowed)
        is_wider = {
            Guard.IDENTITY: not other.credentials <= self.credentials,
            Guard.ADDRESSES: not is_as_limited or not _within(self.denied, other.denied),
        }
        return frozenset(guard for guard in self.guards & other.guards if is_wider.get(guard))


EVERYBODY = Audience()


def of_ingress(annotations: Mapping[str, str], secrets: Mapping[str, _Document]) -> Audience:
    """Return the audience of an Ingress. If its password Secret is not in `secrets`, the name stands for the users."""
    options, users = options_of(annotations), annotations.get(f"{NGINX}auth-secret", "").rpartition("/")[2]
    credentials = set(_users_in(secrets[users]) if users in secrets else filter(None, [users]))
    credentials.update(["login"] if annotations.get(f"{NGINX}auth-url") else ())
    credentials.update(filter(None, annotations.get(PASSWORD_EXCEPT, "").split(",")))
    found = {
        Guard.IDENTITY: users or "login" in credentials,
        Guard.ADDRESSES: options.allowed or options.denied,
        Guard.RATE: annotations.get(RATE_LIMIT),
        Guard.MAINTENANCE: in_maintenance(annotations),
        Guard.OTHER: [key for key in options.unsupported if not key.startswith(f"{NGINX}auth-")],
    }
    guards = frozenset(guard for guard, is_there in found.items() if is_there)
    return Audience(guards, frozenset(credentials), options.allowed, sum(options.denied, ()))


def of_service(service: _Document) -> Audience:
    """Return the audience of a Service's published ports."""
    annotated = (service["metadata"].get("annotations") or {}).get(SOURCE_RANGES, "")
    ranges = service["spec"].get("loadBalancerSourceRanges") or list(filter(None, annotated.split(",")))
    return Audience(frozenset([Guard.ADDRESSES]), allowed=(tuple(ranges),)) if ranges else EVERYBODY


def _users_in(secret: _Document) -> Iterable[str]:
    """Return a Secret's entries as USER:HASH. It has an htpasswd file in the key `auth`, or a key for each user."""
    data = secret.get("data") or {}
    with suppress(KeyError, ValueError):
        return base64.b64decode(data["auth"]).decode().split()
    return (f"{user}:{password}" for user, password in data.items())


def _within(inner: Iterable[str], outer: Iterable[str]) -> bool:
    """Return whether each inner network lies in an outer one. Entries that are no valid network must match as text."""
    outer = set(outer)
    try:
        wide = [ip_network(text.strip(), strict=False) for text in outer]
        narrow = (ip_network(text.strip(), strict=False) for text in inner if text not in outer)
        return all(any(each[0] in one and each[-1] in one for one in wide) for each in narrow)
    except ValueError:
        return outer.issuperset(inner)
