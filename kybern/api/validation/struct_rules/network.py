"""Struct rules for Services, endpoints and Ingresses."""

from __future__ import annotations

from kybern.api.field_errors import Causes
from kybern.api.syntax import names
from kybern.api.validation.checks import (
    LABEL,
    LABEL_VALUE,
    QUALIFIED,
    SEGMENT,
    SUBDOMAIN,
    FieldRules,
    FixedFields,
    Struct,
    StructRules,
    among,
    named,
    needs,
    not_empty,
    only_with,
)


def _resource_backend(reference: Struct, path: str, out: Causes) -> None:
    for field, check in (("apiGroup", not_empty), ("kind", SEGMENT), ("name", SEGMENT)):
        if field in reference:
            check(reference[field], f"{path}.{field}", out)


FIELDS: FieldRules = {
    "core.v1.EndpointAddress": {"nodeName": SUBDOMAIN},
    "core.v1.EndpointPort": {"appProtocol": QUALIFIED},
    "core.v1.ServicePort": {"appProtocol": not_empty},
    "core.v1.ServiceSpec": {
        "trafficDistribution": among("PreferClose", "PreferSameZone", "PreferSameNode"),
        "internalTrafficPolicy": not_empty,
        "ipFamilyPolicy": not_empty,
        "loadBalancerClass": QUALIFIED,
    },
    "discovery.v1.Endpoint": {"hostname": not_empty, "nodeName": not_empty},
    "discovery.v1.EndpointPort": {"appProtocol": QUALIFIED},
    "discovery.v1.ForNode": {"name": SUBDOMAIN},
    "discovery.v1.ForZone": {"name": LABEL_VALUE},
    "networking.v1.IngressBackend": {"resource": _resource_backend},
    "networking.v1.IngressClassParametersReference": {
        "apiGroup": SUBDOMAIN,
        "kind": SEGMENT,
        "name": SEGMENT,
        "scope": among("Cluster", "Namespace"),
    },
    "networking.v1.IngressServiceBackend": {"name": LABEL},
    "networking.v1.IngressSpec": {"ingressClassName": SUBDOMAIN, "defaultBackend": not_empty},
    "networking.v1.IngressTLS": {
        "hosts": named(lambda host: names.subdomain(host.removeprefix("*."))),
        "secretName": SUBDOMAIN,
    },
    "networking.v1.ParentReference": {"group": SUBDOMAIN, "resource": SEGMENT, "namespace": SEGMENT, "name": SEGMENT},
    "networking.v1.ServiceBackendPort": {"name": named(names.port_name)},
}

WHOLE: StructRules = {
    "core.v1.ServiceSpec": (only_with("healthCheckNodePort", "type", "LoadBalancer", needed=False),),
    "networking.v1.IngressClass": (needs("spec"),),
    "networking.v1.IngressClassParametersReference": (
        needs("kind", "name"),
        only_with("namespace", "scope", "Namespace"),
    ),
    "networking.v1.IngressClassSpec": (needs("controller"),),
}

FIXED: FixedFields = {
    "networking.v1.IPAddressSpec": ("parentRef",),
}
