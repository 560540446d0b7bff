"""Refuses to replace the pods of a claim that is being deleted, since its files last only as long as they do. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from cli.compose.cluster.state import State
from cli.compose.notes import Note, Weight
from cli.compose.ownership import Document
from kybern.claims.users import users_in
from kybern.formatting import claim_argument


def notes(state: State, replaced: Sequence[Document]) -> list[Note]:
    """Return a blocking note for each claim that is being deleted, and that the `replaced` workloads mount."""
    deleted = {name for name, claim in state.claims.items() if claim["metadata"].get("deletionTimestamp")}
    needed = {user.claim: user.container for user in users_in(replaced, deleted) if user.claim in deleted}
    return [
        Note(
            service,
            "volumes",
            f"the volume {claim} is being deleted, and lasts only as long as its containers. To keep its files, "
            f"save them with `kybern volume export {claim_argument(state.namespace, claim)} FOLDER`. Then "
            "stop the service",
            Weight.BLOCKS,
        )
        for claim, service in needed.items()
    ]
