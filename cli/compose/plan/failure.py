"""Decides whether a failed update can be rolled back automatically, and what to tell the user if it cannot.

`verbs/rollback.py` calls this module when a deploy's services have not become healthy. If `touched_data` names any
data, the command rolls back only if `untouched.py` can show that no file has changed.
"""

from __future__ import annotations

from collections.abc import Sequence

from cli.compose.cluster.history import History
from cli.compose.cluster.objects import images_of
from cli.compose.cluster.state import State
from cli.compose.observe.observation import Goal
from cli.compose.plan.data_at_risk import within_reach
from cli.compose.releases import deploy_list
from cli.compose.releases.versions import other_images
from kybern.api.types import Pod
from kybern.formatting import several


def touched_data(goal: Goal, state: State, pods: Sequence[Pod]) -> list[str]:
    """Return the claims and folders that an image newer than the previous deploy's may have changed.

    An automatic rollback must not start the old image on such data, which may have been migrated. `goal` is that of the
    failed deploy, and `state` and `pods` were read after the failure.
    """
    previous = state.history.previous
    if previous.revision is None:
        return []
    newer, images = other_images(state.workloads, previous.revision), images_of(state.workloads)
    services = {service for service in newer if _may_have_run(service, images[service], pods)}
    used = state.history.entries[-3].backups if previous.tried and len(state.history.earlier) > 1 else {}
    return sorted({*within_reach(goal.converted, services, state).names, *used})


def _may_have_run(service: str, image: str, pods: Sequence[Pod]) -> bool:
    own = [pod for pod in pods if any((each.name, each.image) == (service, image) for each in pod.spec.containers)]
    statuses = [status for pod in own for status in pod.status.container_statuses if status.name == service]
    # If no pod has the image, assume that it has run: a pod may have run it and been deleted.
    return not own or any(status.container_id or status.restart_count for status in statuses)


def describe_rollbacks(touched: Sequence[str], history: History) -> str:
    """Return the advice after a failed update: `--rollback` with and without `--with-data`, and what each risks."""
    # A `run` with the new image may have migrated the data, so the choice from before it is the one to name.
    position = max((n for n, each in enumerate(history.earlier) if not each.tried), default=0)
    number = history.entries[position].number
    text = (
        f"a new image may have changed the data in {several(touched)}, so nothing was rolled back. "
        f"--rollback returns to deploy {number} and loses no data, but the old image must cope with any migration"
    )
    saved = [claim for claim, backup in deploy_list.backups_since(history, position).items() if backup]
    if saved:
        text += (
            f". --rollback --to {number} --with-data also restores {', '.join(sorted(saved))}, "
            "and loses all that was written there since the backup before the update"
        )
    if unsaved := [name for name in touched if name not in saved]:
        text += f". There is no such backup of {', '.join(unsaved)}"
    return text
