"""The record of a replacement of the CAs and the service account key, which every master keeps among its keys.

The new private keys lie only in this record until all old credentials are refused. So nothing that signs with
`ca.key`, and no backup, can give the holder of an old credential a new credential.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from pathlib import Path

import msgspec

from kybern import atomic_file
from kybern.errors import UserError
from kybern.struct import Frozen

FILE_NAME = "replacement.json"
COMMAND = "kybern cluster replace-ca"


class Stage(enum.IntEnum):
    """The stages, in order. All machines complete a stage before the first machine begins the next stage."""

    TRUST_BOTH = 1
    NEW_CERTIFICATES = 2
    # The old service account key is still accepted, but only for tokens that are bound to a pod.
    REFUSE_OLD_CAS = 3
    NEW_POD_TOKENS = 4
    REFUSE_OLD_TOKENS = 5
    ISSUE_AGAIN = 6
    FINISHED = 7


class Replacement(Frozen):
    """The record. Certificates and keys are PEM, by their path below the configuration folder."""

    id: str
    stage: Stage
    # The certificates of the old CAs.
    old: dict[str, bytes]
    # The certificates and keys of the new CAs, and the new service account key. Empty once finished.
    new: dict[str, bytes]
    # Whether this master's files and daemons have reached the stage.
    applied: bool = False
    # The nodes that have missed the latest stage.
    left_behind: frozenset[str] = frozenset()
    # The nodes that have taken part in any stage.
    reached: frozenset[str] = frozenset()

    def __repr__(self) -> str:
        return f"Replacement({self.id}, {self.stage.name})"

    @property
    def blocks_issuing(self) -> bool:
        """Whether some master may still accept an old credential."""
        return self.stage < Stage.ISSUE_AGAIN

    def waiting_nodes(self, ready: Mapping[str, bool]) -> list[str]:
        """The nodes that still trust the old CA. `ready` says of each existing Node whether it is ready.

        A node that took part in no stage can only be ready because it has joined again.
        """
        return sorted(name for name in self.left_behind & ready.keys() if name in self.reached or not ready[name])


def read(pki_folder: Path) -> Replacement | None:
    """A master's record; None if the master has never taken part in a replacement.

    Raises:
        UserError: when the record cannot be read.
    """
    path = pki_folder / FILE_NAME
    try:
        return msgspec.json.decode(path.read_bytes(), type=Replacement)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise UserError(f"cannot read {path}: {error.strerror}") from error
    except msgspec.MsgspecError as error:
        raise UserError(f"{path} is damaged: {error}", "copy it from another master") from error


def write(pki_folder: Path, replacement: Replacement) -> None:
    """Replace a master's record. Only root may read it."""
    atomic_file.write(pki_folder / FILE_NAME, msgspec.json.encode(replacement))
