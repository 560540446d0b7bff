"""Reports the directories of volumes that the cluster does not know. Reads the disk and the node's volumes.

A store that is restored from a snapshot forgets the volumes that were created, moved, restored or imported since.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from kybern import reasons
from kybern.api.errors import StatusError
from kybern.api.helpers.volume_binding import StorageObject, host_path_of
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUMES
from kybern.api.types import decode
from kybern.client.interface import Client
from kybern.findings import Finding
from kybern.formatting import argument, several
from kybern.struct import replace
from node.findings import on_node, warning
from node.volumes import identity
from node.volumes.fs import tree
from node.volumes.interface import VolumeError
from node.volumes.placement import Placement
from node.volumes.replicated.replicator import Replicator

# The name of a volume's directory consists of the volume, the namespace and the claim.
_DIRECTORY = "pvc-*_*_*"


class StrayDirectoryCheck:
    """The health check for leftover volume directories, which no PersistentVolume refers to.

    It searches `root`, and every folder in which this agent has seen a volume of its node.
    """

    def __init__(
        self, client: Client, node: str, placement: Placement, root: Path, replicator: Replicator | None = None
    ) -> None:
        self._replicator = replicator
        self._client = client
        self._node = node
        self._placement = placement
        # By folder, the directories that were there at the last look.
        self._present: dict[Path, list[Path]] = {root: []}
        self._findings: list[Finding] = []

    async def look(self) -> list[Finding]:
        """Return one warning that lists all leftover directories, or no finding if there are none.

        If the disk or the API fails, the previous result is returned; other checks report those failures.
        """
        with suppress(OSError, StatusError):
            strays = await self._strays()
            self._findings = [_finding(strays)] if strays else []
        return self._findings

    async def _strays(self) -> list[Path]:
        """Return the volume directories on this node that neither a PersistentVolume nor a pod refers to."""
        if (replicator := self._replicator) is not None:
            # No volume's path leads into the file system of a conversion that was called off.
            for volume, record in replicator.records():
                if replicator.is_usable(volume):
                    self._present.setdefault(Path(record.mount_point), [])
        # The disk is read first, so that a volume that is created meanwhile is in the list.
        for folder in self._present:
            with suppress(OSError, VolumeError):
                self._present[folder] = await self._placement.prober.run(folder, partial(_directories_in, folder))
        listed = await self._client.list(PERSISTENT_VOLUMES, fields=f"spec.nodeName={self._node}")
        named = {Path(host_path_of(decode(item, StorageObject))) for item in listed.items}
        for path in named:
            self._present.setdefault(path.parent, [])
        # Names are compared, because two folders may be one. Only its pods tell of a volume that was made by hand.
        names = {part for path in named | await self._placement.paths_in_use() for part in path.parts}
        return sorted(path for paths in self._present.values() for path in paths if path.name not in names)


def _directories_in(folder: Path) -> list[Path]:
    """List the non-empty directories in a folder that are or were in use as a volume.

    A renamed directory has lost its identity, and is left out.
    """
    return [
        path
        for path in folder.glob(_DIRECTORY)
        # The target of an undelete is the only copy, even before it is confirmed.
        if identity.origin_of(path)
        or (identity.read(path).identity and identity.is_confirmed(path) and not tree.is_empty(path))
    ]


def _finding(strays: Sequence[Path]) -> Finding:
    """Return the warning about leftover directories, with the command that imports their files."""
    cause = (
        f"The node has directories that no volume names any more: {several([str(path) for path in strays])}. "
        "If the store or the cluster was restored, they may have a claim's newest data."
    )
    text = "get the files back in a new claim. Delete or rename a directory once nobody needs its data"
    command = f"sudo kybern volume import NEW-CLAIM {argument(str(strays[0]))} -n NAMESPACE --kubeconfig KUBECONFIG"
    finding = warning(reasons.VOLUME_DIRECTORY_LEFT, cause, on_node(text, command))
    return replace(finding, lines=tuple(map(str, strays)))
