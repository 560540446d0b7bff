"""The group `networking.k8s.io`: Ingresses, network policies and Service addresses."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api import wellknown
from kybern.api.field_errors import IMMUTABLE, invalid, required
from kybern.api.kind import STATUS, Causes, Kind, Resource
from kybern.api.kinds.validators import ingresses_policies, services
from kybern.api.printers.base import AGE, NAME, NONE, Cell, Column, selector, table
from kybern.api.syntax import names
from kybern.document import Document


def _ingress_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec = obj.get("spec") or {}
    hosts = [r["host"] for r in spec.get("rules") or () if r.get("host")]
    entries = ((obj.get("status") or {}).get("loadBalancer") or {}).get("ingress") or ()
    annotated_class = (obj["metadata"].get("annotations") or {}).get(wellknown.ANNOTATION_INGRESS_CLASS)
    return (
        spec.get("ingressClassName") or annotated_class or NONE,
        ",".join(hosts[:3]) + (f" + {len(hosts) - 3} more..." if len(hosts) > 3 else "") or "*",
        ",".join(e.get("ip") or e.get("hostname") or "" for e in entries),
        "80, 443" if spec.get("tls") else "80",
    )


INGRESSES = Resource(
    "networking.k8s.io", "v1", "Ingress", "ingresses", short_names=("ing",), status_isolated=True, has_generation=True,
    subresources=(STATUS,),
    definition=Kind(
        validate=ingresses_policies.ingress, validate_status=services.load_balancer_status,
        first_status=lambda _: {"loadBalancer": {}},
        printer=table(
            (NAME, Column("Class"), Column("Hosts"), Column("Address"), Column("Ports"), AGE), _ingress_row
        ),
    ),
)  # fmt: skip


def _default_parameters(document: Document) -> None:
    parameters = (document.get("spec") or {}).get("parameters")
    if parameters:
        parameters.setdefault("scope", "Cluster")


def _ingress_class(document: Mapping[str, Any], out: Causes) -> None:
    controller = (document.get("spec") or {}).get("controller") or ""
    domain = controller.partition("/")[0]
    if controller and ("/" not in controller or names.subdomain(domain)):
        detail = 'must be a domain-prefixed path (such as "acme.io/foo")'
        out.append(invalid("spec.controller", controller, detail))


def _same_controller(new: Mapping[str, Any], old: Mapping[str, Any], out: Causes) -> None:
    now, then = ((d.get("spec") or {}).get("controller") for d in (new, old))
    if now != then:
        out.append(invalid("spec.controller", now, IMMUTABLE))


def _ingress_class_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    spec = obj.get("spec") or {}
    parameters = spec.get("parameters")
    if not parameters:
        return spec.get("controller", ""), NONE
    group = f".{parameters['apiGroup']}" if parameters.get("apiGroup") else ""
    return spec.get("controller", ""), f"{parameters.get('kind', '')}{group}/{parameters.get('name', '')}"


INGRESS_CLASSES = Resource(
    "networking.k8s.io", "v1", "IngressClass", "ingressclasses", namespaced=False, has_generation=True,
    definition=Kind(
        default=_default_parameters, validate=_ingress_class, validate_change=_same_controller,
        printer=table((NAME, Column("Controller"), Column("Parameters"), AGE), _ingress_class_row),
    ),
)  # fmt: skip


def _default_policy(document: Document) -> None:
    spec = document.setdefault("spec", {})
    spec.setdefault("podSelector", {})
    if not spec.get("policyTypes"):
        spec["policyTypes"] = ["Ingress", *(["Egress"] if spec.get("egress") else [])]
    for rule in (*(spec.get("ingress") or ()), *(spec.get("egress") or ())):
        for port in rule.get("ports") or ():
            port.setdefault("protocol", "TCP")


NETWORK_POLICIES = Resource(
    "networking.k8s.io", "v1", "NetworkPolicy", "networkpolicies", short_names=("netpol",), has_generation=True,
    definition=Kind(
        default=_default_policy, validate=ingresses_policies.network_policy,
        printer=table(
            (NAME, Column("Pod-Selector"), AGE), lambda obj, _: (selector((obj.get("spec") or {}).get("podSelector")),)
        ),
    ),
)  # fmt: skip


def _address_name(name: str) -> tuple[str, ...]:
    return names.canonical_ip(name)


def _address(document: Mapping[str, Any], out: Causes) -> None:
    parent = (document.get("spec") or {}).get("parentRef")
    if not parent:
        out.append(required("spec.parentRef"))
        return
    out += [required(f"spec.parentRef.{f}") for f in ("resource", "name") if not parent.get(f)]


def _address_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    parent = (obj.get("spec") or {}).get("parentRef") or {}
    parts = (parent.get("resource", ""), parent.get("namespace", ""), parent.get("name", ""))
    return ("/".join(p for p in parts if p),)


IP_ADDRESSES = Resource(
    "networking.k8s.io", "v1", "IPAddress", "ipaddresses", singular="ipaddress", namespaced=False, short_names=("ip",),
    selectable_fields=("spec.parentRef.name",),
    definition=Kind(
        name=_address_name, validate=_address, printer=table((NAME, Column("ParentRef"), AGE), _address_row)
    ),
)  # fmt: skip


def _ranges(document: Mapping[str, Any], out: Causes) -> None:
    ranges = (document.get("spec") or {}).get("cidrs") or ()
    if not ranges:
        out.append(required("spec.cidrs", "at least one CIDR required"))
    for index, value in enumerate(ranges):
        out += [invalid(f"spec.cidrs[{index}]", value, w) for w in names.canonical_cidr(value)]


SERVICE_CIDRS = Resource(
    "networking.k8s.io", "v1", "ServiceCIDR", "servicecidrs", namespaced=False, status_isolated=True,
    subresources=(STATUS,),
    definition=Kind(
        validate=_ranges, status_metadata=(),
        printer=table(
            (NAME, Column("CIDRs"), AGE), lambda obj, _: (",".join((obj.get("spec") or {}).get("cidrs") or ()),)
        ),
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (INGRESS_CLASSES, INGRESSES, IP_ADDRESSES, NETWORK_POLICIES, SERVICE_CIDRS)
