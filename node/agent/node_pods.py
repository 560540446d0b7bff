"""The pods that are bound to this node, as far as they are this machine's to run."""

from __future__ import annotations

from typing_extensions import override

from kybern.api.types import Pod
from kybern.client import kinds
from kybern.client.informer import Informer
from kybern.client.interface import Client


class NodePods(Informer[Pod]):
    """Runs only while this machine holds the Node's claim."""

    def __init__(self, client: Client, node: str) -> None:
        super().__init__(client, kinds.PODS, fields=f"spec.nodeName={node}")
        self._withdrawn = False

    @override
    async def run(self) -> None:
        if self._withdrawn:
            # So that it begins with a list.
            self._synced.clear()
            self._withdrawn = False
        await super().run()

    def withdraw(self) -> None:
        """Tell every reader that the node has no pods, so that what runs is removed. Not while `run` runs."""
        self.undecodable, self._withdrawn = {}, True
        for key in list(self._objects):
            self._replace(key, None)
        self._synced.set()
