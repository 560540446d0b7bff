"""The annotations that let a pod of a Deployment or StatefulSet finish, as a Docker container does. Pure.

Kubernetes always restarts such pods, so a Compose service without `restart:` that imports data once would repeat the
import for ever. The service cannot become a Job, because the Compose file does not say whether it is such a task or a
server, and a server needs rolling updates.

So the pod asks its node not to restart a container that has exited by itself, and the node then gives the pod the
reason `FINISHED`. Once all of a workload's pods have that reason, a controller scales the workload to 0, as `compose
stop` does. Otherwise a drain or a lost node would create a new pod, which would run the import again.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Final

import msgspec

from kybern.struct import Frozen

# On a Pod: the restart policy of its containers, `ON_FAILURE` or `NEVER`. Without the annotation, or with another
# value, the pod's spec decides.
RESTART: Final = "kybern.io/restart"
ON_FAILURE: Final = "on-failure"
NEVER: Final = "no"
# On a Pod with `ON_FAILURE`: after so many restarts, a failure is final too.
MAX_RESTARTS: Final = "kybern.io/max-restarts"
# A node that implements `RESTART` lists this in `status.declaredFeatures`.
FEATURE: Final = "KybernFinishingPods"
# A pod's `status.reason` once all of its containers have exited for good.
FINISHED: Final = "Finished"

# On a workload that was stopped by scaling it to 0: the number of replicas that it had. A DaemonSet is stopped by
# adding this key to its node selector, as a label that no node has.
STOPPED: Final = "compose.kybern.io/stopped"
# The field manager under which workloads are stopped.
STOPPER: Final = "kybern-stop"
# On a workload that the controller has scaled to 0: its `Ending`, as JSON.
ENDING: Final = "compose.kybern.io/ending"
# On a workload: others connect to it. If it finishes, it counts as down and not as done, and the next `up` starts it.
SERVES: Final = "compose.kybern.io/serves"
# A tenant can write any text into an annotation, and `int` refuses a very long one.
_MAX_DIGITS = 10


class Ending(Frozen, rename="camel", omit_defaults=True):
    """The time and the exit codes with which the containers of a workload have finished."""

    # When the last container exited, and the highest exit code of all containers.
    at: Annotated[datetime, msgspec.Meta(tz=True)]
    exit_code: int = 0
    # The highest exit code of the containers' previous runs, if any container was restarted.
    earlier_exit_code: int = 0
    # Whether a container was killed for its memory.
    out_of_memory: bool = False


def is_final(pod_annotations: Mapping[str, str], exit_code: int | None, restarts: int) -> bool:
    """Return whether the pod's `RESTART` annotation forbids restarting a container that exited with this code."""
    policy, limit = pod_annotations.get(RESTART), pod_annotations.get(MAX_RESTARTS, "")[:_MAX_DIGITS]
    is_used_up = limit.isdecimal() and restarts >= int(limit)
    return policy == NEVER or (policy == ON_FAILURE and (exit_code == 0 or is_used_up))


def ending_of(annotations: Mapping[str, str], replicas: object) -> Ending | None:
    """Return how a workload has finished, or None if it has not, or was started since."""
    if replicas != 0 or ENDING not in annotations:
        return None
    try:
        return msgspec.json.decode(annotations[ENDING], type=Ending)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return None


def is_done(annotations: Mapping[str, str], replicas: object) -> bool:
    """Return whether a workload that is no server has finished successfully.

    Such a workload runs again only after an edit, or a command that names it.
    """
    ending = ending_of(annotations, replicas)
    return ending is not None and ending.exit_code == 0 and SERVES not in annotations


def is_down(annotations: Mapping[str, str], replicas: object) -> bool:
    """Return whether a workload has finished unexpectedly: with an error, or although it is a server."""
    return ending_of(annotations, replicas) is not None and not is_done(annotations, replicas)
