"""Publishes the addresses of built-in Ingresses. Writes their `status.loadBalancer` and the IngressClass.

The `kybern` class is created when the first node serves Ingresses, as the default unless there is one.
"""

from __future__ import annotations

from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.types.ingresses import DEFAULT_CLASS, OWN_CLASS, OWN_CONTROLLER, SERVING, is_ours
from kybern.client import kinds
from kybern.client.controller import Controller, ControllerContext
from kybern.key import Key

_CLASS = Key("", OWN_CLASS)


class IngressController(Controller):
    """One key is one Ingress, or the class."""

    name = "ingress-controller"

    def __init__(self, context: ControllerContext) -> None:
        super().__init__(context)
        self._ingresses = self.watch(kinds.INGRESSES)
        self._nodes = self.watch(
            kinds.NODES,
            lambda _: [_CLASS, *(i.key for i in self._ingresses.all())],
            facts=lambda node: (SERVING in node.metadata.labels, node.ready, node.internal_ip),
        )
        self._classes = self.watch(kinds.INGRESS_CLASSES, lambda _: [i.key for i in self._ingresses.all()])

    async def reconcile(self, key: Key) -> float | None:
        """Make the class, or write an Ingress's addresses."""
        serving = [node for node in self._nodes.all() if SERVING in node.metadata.labels]
        if key == _CLASS:
            if serving and self._classes.get(_CLASS) is None:
                await self._make_class()
            return None
        ingress = self._ingresses.get(key)
        if ingress is None or ingress.deleting or not is_ours(ingress, {c.name: c for c in self._classes.all()}):
            return None
        addresses = sorted(node.internal_ip for node in serving if node.ready and node.internal_ip)
        if addresses != [entry.ip for entry in ingress.status.load_balancer.ingress]:
            status = {"status": {"loadBalancer": {"ingress": [{"ip": address} for address in addresses] or None}}}
            await self.client.patch(resources.INGRESSES, key.name, status, key.namespace, subresource="status")
        return None

    async def _make_class(self) -> None:
        taken = any(c.metadata.annotations.get(DEFAULT_CLASS) == "true" for c in self._classes.all())
        annotations = {} if taken else {DEFAULT_CLASS: "true"}
        document = {
            "metadata": {"name": OWN_CLASS, "annotations": annotations},
            "spec": {"controller": OWN_CONTROLLER},
        }
        try:
            await self.client.create(resources.INGRESS_CLASSES, document)
        except StatusError as error:
            if error.reason != Reason.ALREADY_EXISTS:
                raise
