"""Lets a service in a Deployment or StatefulSet stay down after its exit, unless its file asks for a restart.

Kubernetes always restarts such pods, so a service that imports data once would repeat the import for ever.
`workload.py` therefore calls `allow`, which sets the annotation with which the node leaves an exited container alone. A
*guest* is another service that runs in the same pod, and the *parent* is the project that this one is renamed or copied
from.
"""

from __future__ import annotations

from cli.compose import naming
from cli.compose.convert.service import server_or_task
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.notes import Blocker, Inherited
from kybern.api.records.compose import finished_pods
from kybern.claims.users import has_ended


def allow(pod: PodBuilder, restart: str, attempts: int | None) -> bool:
    """Annotate the pod with the exits after which it stays down, if the service may end. Returns whether it may.

    `restart` is the file's policy, and `attempts` its limit. Without a policy, only a server that fails is restarted.
    """
    settings = pod.building.settings
    # A pod with guests is always restarted: it is ready only while all containers run, so one that has ended would cut
    # the others off from their Service.
    if restart in ("always", "unless-stopped") or pod.guests:
        return False
    if not restart and _has_always_restarted(pod):
        advice = "write `restart: on-failure` to let it finish, or `restart: unless-stopped` to keep that"
        pod.note("restart", Inherited(f"it has none, and is still restarted even after exit code 0; {advice}"))
        return False
    serves = server_or_task.serves(pod) or "startupProbe" in pod.container
    is_restarted = restart == "on-failure" if restart else serves and pod.service not in settings.run_once
    pod.annotations[finished_pods.RESTART] = finished_pods.ON_FAILURE if is_restarted else finished_pods.NEVER
    if is_restarted and attempts:
        pod.annotations[finished_pods.MAX_RESTARTS] = str(attempts)
    if serves:
        pod.workload_annotations[finished_pods.SERVES] = "true"
        return True
    pod.annotations[naming.RUNS_AT_UP] = "true"
    if _has_finished_in_parent(pod):
        fact = "it has finished in the project that this one comes from, and would run again on that one's data"
        pod.note("restart", Blocker(f'{fact}. Leave it out with `profiles: [once]`, or allow it with `restart: "no"`'))
    return True


def _has_finished_in_parent(pod: PodBuilder) -> bool:
    settings = pod.building.settings
    is_new = all((kind, pod.label) not in settings.applied for kind in ("Deployment", "StatefulSet"))
    return is_new and any(
        each["metadata"]["name"] == pod.label and has_ended(each) for each in settings.parents_workloads
    )


def _has_always_restarted(pod: PodBuilder) -> bool:
    """Return whether the service is deployed already, with pods that are restarted even after exit code 0.

    Its owner may rely on that, as with a script that polls once and exits, or a server that exits to reload.
    """
    settings = pod.building.settings
    stored = (settings.applied.get((kind, pod.label)) for kind in ("Deployment", "StatefulSet"))
    inherited = (each for each in settings.parents_workloads if each["metadata"]["name"] == pod.label)
    present = next((each for each in (*stored, *inherited) if each and each["kind"] != "Job"), None)
    annotations = present["spec"]["template"]["metadata"].get("annotations", ()) if present else ()
    return present is not None and finished_pods.RESTART not in annotations
