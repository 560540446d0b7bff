"""The modules of validators that kinds name, imported when one of their functions is first called.

Nodes and clients need the kinds but validate nothing, so they load neither the validation rules nor CEL. Only
functions can be reached this way. Type checkers see the modules themselves.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any

__all__ = [
    "apps",
    "autoscaling",
    "batch",
    "certificates",
    "cluster",
    "config",
    "configuration",
    "containers",
    "crd",
    "endpoints",
    "ingresses_policies",
    "pod_certificates",
    "pods",
    "rbac",
    "reviews",
    "selectors",
    "services",
    "status",
    "storage",
    "subresources",
    "updates",
]


@cache
def _resolve(module: str, name: str) -> Any:
    return getattr(import_module(module), name)


class _LazyModule:
    def __init__(self, module: str) -> None:
        self._module = module

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if name.startswith("_"):
            raise AttributeError(name)

        def call(*arguments: Any, **keywords: Any) -> Any:
            return _resolve(self._module, name)(*arguments, **keywords)

        return call


if TYPE_CHECKING:
    from kybern.api.custom import crd
    from kybern.api.validation import cluster, config, selectors, status, storage
    from kybern.api.validation.admission import configuration
    from kybern.api.validation.auth import certificates, pod_certificates, rbac, reviews
    from kybern.api.validation.networking import endpoints, ingresses_policies, services
    from kybern.api.validation.pod import containers, pods, subresources, updates
    from kybern.api.validation.workloads import apps, autoscaling, batch
else:
    apps = _LazyModule("kybern.api.validation.workloads.apps")
    autoscaling = _LazyModule("kybern.api.validation.workloads.autoscaling")
    batch = _LazyModule("kybern.api.validation.workloads.batch")
    certificates = _LazyModule("kybern.api.validation.auth.certificates")
    cluster = _LazyModule("kybern.api.validation.cluster")
    config = _LazyModule("kybern.api.validation.config")
    configuration = _LazyModule("kybern.api.validation.admission.configuration")
    containers = _LazyModule("kybern.api.validation.pod.containers")
    crd = _LazyModule("kybern.api.custom.crd")
    endpoints = _LazyModule("kybern.api.validation.networking.endpoints")
    ingresses_policies = _LazyModule("kybern.api.validation.networking.ingresses_policies")
    pod_certificates = _LazyModule("kybern.api.validation.auth.pod_certificates")
    pods = _LazyModule("kybern.api.validation.pod.pods")
    rbac = _LazyModule("kybern.api.validation.auth.rbac")
    reviews = _LazyModule("kybern.api.validation.auth.reviews")
    selectors = _LazyModule("kybern.api.validation.selectors")
    services = _LazyModule("kybern.api.validation.networking.services")
    status = _LazyModule("kybern.api.validation.status")
    storage = _LazyModule("kybern.api.validation.storage")
    subresources = _LazyModule("kybern.api.validation.pod.subresources")
    updates = _LazyModule("kybern.api.validation.pod.updates")
