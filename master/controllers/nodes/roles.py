"""Labels the nodes that are masters too, as kubeadm does. Writes a label of Nodes.

A node is known by its internal address: it can give itself neither a master's address nor the label. The label is
never removed, because an administrator may have given it to other nodes, for charts that select by it.
"""

from __future__ import annotations

from collections.abc import Iterable

from kybern.api import resources, wellknown
from kybern.api.helpers import machines
from kybern.api.syntax import ip
from kybern.api.types import EndpointSlice
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.key import Key

_OF_API = "of-api"


class NodeRoleController(Controller):
    """Reconciles one Node per key."""

    name = "node-role-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._nodes = self.watch(
            kinds.NODES, facts=lambda n: (n.uid, n.internal_ip, wellknown.LABEL_CONTROL_PLANE in n.metadata.labels)
        )
        self._slices = self.watch(kinds.ENDPOINT_SLICES, self._of_slice)
        self._slices.index(_OF_API, lambda s: [""] if _is_of_api(s) else [])

    def _of_slice(self, endpoint_slice: EndpointSlice) -> Iterable[Key]:
        return [node.key for node in self._nodes.all()] if _is_of_api(endpoint_slice) else ()

    async def reconcile(self, key: Key) -> float | None:
        """Label a node that has a master's address."""
        node = self._nodes.get(key)
        if node is None or wellknown.LABEL_CONTROL_PLANE in node.metadata.labels:
            return None
        address = ip.parse_address(node.internal_ip)
        # Any node may name a loopback address.
        if address is not None and not address.is_loopback and address in self._masters():
            patch = {"metadata": {"uid": node.uid, "labels": {wellknown.LABEL_CONTROL_PLANE: ""}}}
            await self.client.patch(resources.NODES, node.name, patch)
        return None

    def _masters(self) -> frozenset[ip.Address]:
        return machines.master_addresses(self._slices.indexed(_OF_API, ""))


def _is_of_api(endpoint_slice: EndpointSlice) -> bool:
    return Key(endpoint_slice.namespace, endpoint_slice.service) == machines.API_SERVICE
