"""The core group: pods and what they need, nodes, namespaces, events."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any

from kybern.api import printers, wellknown
from kybern.api.defaults import cluster as cluster_defaults
from kybern.api.defaults import config as config_defaults
from kybern.api.defaults import network as network_defaults
from kybern.api.defaults import pods as pod_defaults
from kybern.api.kind import CLIENT_METADATA, STATUS, Kind, Part, Resource, Subresource, proxy
from kybern.api.kinds.validators import cluster, config, endpoints, pods, services, status, subresources, updates
from kybern.api.pod_resources import qos_class
from kybern.api.printers.base import NAME, Cell, Column, table
from kybern.api.syntax import names
from kybern.document import Document


def _keep_finalizers(new: Document, old: Mapping[str, Any]) -> None:
    """The finalizers in a namespace's spec can only be removed through the `finalize` subresource."""
    _take_finalizers(new, old)


def _take_finalizers(document: Document, source: Mapping[str, Any]) -> None:
    finalizers = (source.get("spec") or {}).get("finalizers")
    spec = document.setdefault("spec", {})
    if finalizers:
        spec["finalizers"] = list(finalizers)
    else:
        spec.pop("finalizers", None)


_FINALIZE = Subresource("finalize", ("update",), part=Part(_take_finalizers, lambda *_: None, CLIENT_METADATA))
NAMESPACES = Resource(
    "", "v1", "Namespace", "namespaces", namespaced=False, short_names=("ns",), status_isolated=True,
    verbs=("create", "delete", "get", "list", "patch", "update", "watch"),
    subresources=(STATUS, _FINALIZE), selectable_fields=("status.phase",),
    definition=Kind(
        name=names.label, default=cluster_defaults.namespace, validate=cluster.namespace, carry_over=_keep_finalizers,
        first_status=lambda _: {"phase": "Active"}, held=lambda obj: bool((obj.get("spec") or {}).get("finalizers")),
        begin_deletion=lambda obj: obj.setdefault("status", {}).update(phase="Terminating"),
        validate_status=status.namespace, printer=printers.core.NAMESPACES,
    ),
)  # fmt: skip
NODES = Resource(
    "", "v1", "Node", "nodes", namespaced=False, short_names=("no",), status_isolated=True,
    subresources=(STATUS, proxy("NodeProxyOptions")), selectable_fields=("spec.unschedulable",),
    definition=Kind(
        default=cluster_defaults.node, validate=cluster.node, validate_change=cluster.node_update,
        # Nodes register with their status.
        validate_status=status.node, first_status=None, printer=printers.core.NODES,
    ),
)  # fmt: skip


def _first_pod_status(pod: Mapping[str, Any]) -> Document:
    spec = pod.get("spec") or {}
    first: Document = {"phase": "Pending", "qosClass": qos_class(spec)}
    if spec.get("schedulingGates"):
        reason, message = wellknown.SCHEDULING_GATED
        gated = {"type": "PodScheduled", "status": "False", "reason": reason, "message": message}
        first["conditions"] = [{**gated, "lastTransitionTime": pod["metadata"]["creationTimestamp"]}]
    return first


def _pod_ip(document: Mapping[str, Any]) -> str:
    pod_status = document.get("status") or {}
    first: Mapping[str, Any] = next(iter(pod_status.get("podIPs") or ()), {})
    return str(first.get("ip") or pod_status.get("podIP") or "")


PODS = Resource(
    "", "v1", "Pod", "pods", short_names=("po",), categories=("all",), status_isolated=True,
    delete_returns_object=True, graceful=True, has_generation=True,
    subresources=(
        STATUS,
        Subresource("binding", ("create",), kind="Binding"),
        Subresource("eviction", ("create",), kind="Eviction", group="policy", version="v1"),
        Subresource(
            "ephemeralcontainers", ("get", "patch", "update"),
            part=Part(subresources.take_ephemeral, subresources.validate_ephemeral),
        ),
        Subresource(
            "resize",
            ("get", "patch", "update"),
            part=Part(subresources.take_resources, subresources.validate_resources),
        ),
        Subresource("log", ("get",)),
        Subresource("exec", ("create", "get"), kind="PodExecOptions"),
        Subresource("attach", ("create", "get"), kind="PodAttachOptions"),
        Subresource("portforward", ("create", "get"), kind="PodPortForwardOptions"),
        proxy("PodProxyOptions"),
    ),
    selectable_fields=(
        "spec.nodeName", "spec.restartPolicy", "spec.schedulerName", "spec.serviceAccountName", "spec.hostNetwork",
        "status.phase", "status.podIP", "status.nominatedNodeName",
    ),
    definition=Kind(
        status_metadata=("labels", "annotations", "finalizers"),
        default=pod_defaults.pod, validate=pods.pod, validate_new=pods.new_pod, validate_change=updates.validate,
        validate_status=status.pod, first_status=_first_pod_status, fields={"status.podIP": _pod_ip},
        printer=printers.pods.PODS,
    ),
)  # fmt: skip


def _cluster_ip(document: Mapping[str, Any]) -> str:
    spec = document.get("spec") or {}
    return str(spec.get("clusterIP") or next(iter(spec.get("clusterIPs") or ()), ""))


SERVICES = Resource(
    "", "v1", "Service", "services", short_names=("svc",), categories=("all",), status_isolated=True,
    delete_returns_object=True, subresources=(STATUS, proxy("ServiceProxyOptions")),
    selectable_fields=("spec.clusterIP", "spec.type"),
    definition=Kind(
        name=names.label, default=network_defaults.service, validate=services.service,
        validate_change=services.service_update, carry_over=network_defaults.carry_over,
        validate_status=services.service_status,
        first_status=lambda _: {"loadBalancer": {}}, fields={"spec.clusterIP": _cluster_ip},
        create_on_update=True, printer=printers.core.SERVICES,
    ),
)  # fmt: skip
ENDPOINTS = Resource(
    "", "v1", "Endpoints", "endpoints", singular="endpoints", short_names=("ep",),
    deprecation="v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice",
    definition=Kind(
        default=network_defaults.endpoints, validate=endpoints.endpoints, create_on_update=True,
        printer=printers.core.ENDPOINTS,
    ),
)  # fmt: skip
CONFIG_MAPS = Resource(
    "", "v1", "ConfigMap", "configmaps", short_names=("cm",),
    definition=Kind(
        validate=config.config_map, validate_change=config.config_map_update, printer=printers.config.CONFIG_MAPS
    ),
)  # fmt: skip
SECRETS = Resource(
    "", "v1", "Secret", "secrets", selectable_fields=("type",),
    definition=Kind(
        default=config_defaults.secret, validate=config.secret, validate_change=config.secret_update,
        printer=printers.config.SECRETS,
    ),
)  # fmt: skip
SERVICE_ACCOUNTS = Resource(
    "", "v1", "ServiceAccount", "serviceaccounts", short_names=("sa",), delete_returns_object=True,
    subresources=(
        Subresource("token", ("create",), kind="TokenRequest", group="authentication.k8s.io", version="v1"),
    ),
    definition=Kind(printer=printers.config.SERVICE_ACCOUNTS),
)  # fmt: skip


def _event_source(document: Mapping[str, Any]) -> str:
    """The component that reported, where newer clients write it to another field."""
    source = document.get("source") or {}
    return str(source.get("component") or document.get("reportingComponent") or "")


EVENTS = Resource(
    "", "v1", "Event", "events", short_names=("ev",),
    selectable_fields=(
        "involvedObject.kind", "involvedObject.namespace", "involvedObject.name", "involvedObject.uid",
        "involvedObject.apiVersion", "involvedObject.resourceVersion", "involvedObject.fieldPath",
        "reason", "reportingComponent", "source", "type",
    ),
    definition=Kind(
        default=cluster_defaults.event, validate=cluster.event, fields={"source": _event_source}, create_on_update=True,
        name=names.path_segment, printer=printers.events.EVENTS,
    ),
)  # fmt: skip

# Another path to `pods/binding`.
BINDINGS = Resource("", "v1", "Binding", "bindings", verbs=("create",), definition=Kind(validate=cluster.binding))


def _component_row(obj: Mapping[str, Any], _: datetime) -> tuple[Cell, ...]:
    (condition,) = obj["conditions"]
    return "Healthy" if condition["status"] == "True" else "Unhealthy", condition["message"], ""


COMPONENT_STATUSES = Resource(
    "", "v1", "ComponentStatus", "componentstatuses", namespaced=False, short_names=("cs",), verbs=("get", "list"),
    computed=True, deprecation="v1 ComponentStatus is deprecated in v1.19+",
    definition=Kind(printer=table((NAME, Column("Status"), Column("Message"), Column("Error")), _component_row)),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (
    BINDINGS, COMPONENT_STATUSES, CONFIG_MAPS, ENDPOINTS, EVENTS, NAMESPACES, NODES, PODS, SECRETS, SERVICE_ACCOUNTS,
    SERVICES,
)  # fmt: skip
