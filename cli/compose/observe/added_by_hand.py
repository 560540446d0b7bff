"""Reads the restrictions and certificates that were added by hand to an Ingress or a published port. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from cli.compose.draft import kept_workloads
from cli.compose.ownership import Document
from cli.shared.reachability.ways import address_of
from kybern.api.records.ingress.ingress_annotations import AUTH_REDIRECTS, NGINX, RATE_LIMIT, options_of

# The annotations that limit clients or tune a restriction, and keep nobody out by themselves.
_LIMITS = (RATE_LIMIT, AUTH_REDIRECTS, f"{NGINX}limit-", f"{NGINX}satisfy", f"{NGINX}force-ssl-redirect")
# The fields of a load balancer that name its clients or its address, and the annotations with which Kubernetes, MetalLB
# and the clouds do that or keep it off the Internet.
_OF_BALANCER = ("loadBalancerSourceRanges", "loadBalancerIP")
_CONFINING = re.compile(r"source-ranges|internal|private|public|scheme|load-balancer-type|ips$", re.I)


@dataclass(frozen=True)
class Protection:
    """The restrictions and certificates of an Ingress or a Service that do not come from the Compose file."""

    annotations: Mapping[str, str] = field(default_factory=dict)
    tls: Sequence[Document] = ()
    # The restricting fields of a Service's `spec`.
    fields: Mapping[str, Any] = field(default_factory=dict)

    @property
    def spec(self) -> dict[str, Any]:
        """The part of the object's `spec` that was added."""
        return {**self.fields, **({"tls": self.tls} if self.tls else {})}

    def on(self, manifest: Document) -> Document:
        """Return a manifest with these protections."""
        if not self:
            return manifest
        metadata = {
            **manifest["metadata"],
            "annotations": {**manifest["metadata"].get("annotations", {}), **self.annotations},
        }
        return {**manifest, "metadata": metadata, "spec": {**manifest["spec"], **self.spec}}

    @property
    def names(self) -> set[str]:
        """All values that may be the names of Secrets."""
        return {*self.annotations.values(), *(entry.get("secretName", "") for entry in self.tls)}

    def __bool__(self) -> bool:
        return bool(self.annotations or self.spec)

    def __str__(self) -> str:
        names = sorted(key.removeprefix(NGINX) for key in (*self.annotations, *self.fields))
        return ", ".join([*names, *(f"the certificate {entry.get('secretName', '')}".strip() for entry in self.tls)])


def added_to(stored: Document, project: str) -> Protection:
    """Return the protection that others have added to a project's Ingress or load balancer. Pure."""
    if is_balancer(stored):
        # `up` sets none of these.
        confining = {
            key: text for key, text in stored["metadata"].get("annotations", {}).items() if _CONFINING.search(key)
        }
        return Protection(
            confining, fields={key: stored["spec"][key] for key in _OF_BALANCER if stored["spec"].get(key)}
        )
    if stored["kind"] != "Ingress":
        return Protection()
    own = kept_workloads.as_applied(stored, project)
    applied = own["metadata"].get("annotations", {})
    annotations = {
        key: value
        for key, value in stored["metadata"].get("annotations", {}).items()
        if key not in applied and (key.startswith(_LIMITS) or options_of({key: value}).guarded)
    }
    return Protection(annotations, () if "tls" in own.get("spec", ()) else stored["spec"].get("tls", ()))


def is_balancer(document: Document) -> bool:
    """Return whether an object is a Service of the type LoadBalancer."""
    return bool(document["kind"] == "Service" and document["spec"].get("type") == "LoadBalancer")


def shares_a_port(one: Document, other: Document) -> bool:
    """Return whether two Services have a port in common."""
    return not set(map(address_of, one["spec"]["ports"])).isdisjoint(map(address_of, other["spec"]["ports"]))
