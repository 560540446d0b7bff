"""Reports the volumes of running pods that keep their old files."""

from __future__ import annotations

from kybern import reasons
from kybern.api.errors import StatusError
from kybern.api.types import Pod
from kybern.findings import Next, Ref
from kybern.formatting import kubectl, sentence
from kybern.problems import problems
from node.findings import warning

# Volumes are refreshed every 45 s. So the second failure in a row counts, and the first success ends it.
_AFTER = 56.0
_TTL = 55.0


def report_stale(pod: Pod, what: str, error: Exception) -> None:
    """A refresh has failed. An outage of the API has its own finding, and a pod on its way out needs none."""
    if pod.deleting or (isinstance(error, StatusError) and error.transient):
        return
    cause = f"Pod {pod.name} keeps the old files of {what}: {sentence(str(error))}."
    step = Next(
        "Restore what it refers to, or remove it from the pod", kubectl(pod.namespace, "describe", "pod", pod.name)
    )
    problems().report(
        warning(reasons.VOLUME_STALE, cause, step, Ref("Pod", pod.name, pod.namespace)), after=_AFTER, ttl=_TTL
    )
