"""Gives the load balancers of Compose projects node ports only where a balancer outside the cluster may need them."""

from __future__ import annotations

from kybern.api import resources
from kybern.api.records.compose.node_ports import ALLOCATE, MAX_NODE_PORTS, is_left_to_cluster
from kybern.config.cloud import may_balance_elsewhere
from kybern.config.live import LiveSettings
from master.admission.attributes import AdmissionRequest


class ComposeNodePorts:
    """Acts at every write, so a rollback, a restore and an import of an older Service are covered too."""

    only_for = (resources.SERVICES,)

    def __init__(self, settings: LiveSettings) -> None:
        self._settings = settings

    async def admit(self, request: AdmissionRequest) -> None:
        """Set whether the Service gets node ports, and take away those that it does not need."""
        if request.document is None or request.subresource or not is_left_to_cluster(request.document):
            return
        spec = request.document["spec"]
        ports = spec.get("ports") or ()
        spec[ALLOCATE] = may_balance_elsewhere(self._settings.current) and len(ports) <= MAX_NODE_PORTS
        for port in () if spec[ALLOCATE] else ports:
            port.pop("nodePort", None)
