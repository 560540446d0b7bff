"""Keeps services from starting unasked on claims whose data has moved to Docker, or to a renamed project."""

from __future__ import annotations

from collections.abc import Sequence

from cli.compose.cluster.state import State
from cli.compose.notes import Note, Weight
from cli.compose.ownership import Document
from cli.shared.writers import is_stopped
from kybern.api.records.import_marks import MOVED_OUT, RENAMED_TO
from kybern.claims.users import users_in
from kybern.formatting import kubectl, printable, several


def stale_claims(state: State, workloads: Sequence[Document]) -> list[str]:
    """Return the claims of these workloads that are annotated as moved out. Pure."""
    marked = {
        name
        for name, claim in state.claims.items()
        if claim["metadata"].get("annotations", {}).get(MOVED_OUT) == state.project
    }
    return sorted(marked.intersection(user.claim for user in users_in(workloads, marked)))


def _has_ready_pods(workload: Document) -> bool:
    status = workload.get("status", {})
    return bool(status.get("readyReplicas") or status.get("numberReady"))


def _new_name(state: State, claims: Sequence[str]) -> str:
    return printable(state.claims[claims[0]]["metadata"]["annotations"].get(RENAMED_TO, ""))


def warning(state: State, claims: Sequence[str]) -> str:
    """Return the text that says why these moved-out claims are out of date. Pure."""
    if name := _new_name(state, claims):
        return f"the project was renamed to {name}, and this copy of {several(claims)} lacks whatever was written since"
    return f"the cluster's copy of {several(claims)} lacks whatever was written under Docker since `move-out`"


def notes(state: State, claims: Sequence[str], *, with_data: bool) -> list[Note]:
    """Return the note about moved-out claims. It blocks the deploy unless `--no-data` accepts the stale files. Pure."""
    # Skip the claims of running services. After a restore of the store, a service may run although its claim is
    # annotated, and following the note's advice would delete the newest data.
    running = [each for each in state.workloads if not is_stopped(each) and _has_ready_pods(each)]
    if not (claims := sorted(set(claims).difference(stale_claims(state, running)))):
        return []
    if not with_data:
        return [Note("", "volumes", warning(state, claims), Weight.DATA)]
    if _new_name(state, claims):
        text = f"{warning(state, claims)}. Use the new name, or continue with this copy by adding --no-data"
        return [Note("", "volumes", text, Weight.BLOCKS)]
    again = " ".join(f"--copy-again {claim}" for claim in claims)
    deletion = "kybern compose down --volumes --all-data"
    if not state.record.claims.intersection(state.claims).issubset(claims):
        # `down --volumes --all-data` would also delete the claims that were not moved out, of which Docker has no copy.
        deletion = f"kybern compose down && {kubectl(state.namespace, 'delete', 'pvc', *claims)}"
    text = (
        f"{warning(state, claims)}. To continue with that copy, run `kybern compose up -d --no-data`. To move in again "
        f"with Docker's data: `docker compose stop && {deletion} && kybern compose up -d {again}`"
    )
    return [Note("", "volumes", text, Weight.BLOCKS)]
