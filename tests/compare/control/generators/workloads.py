"""The workload controllers."""

from __future__ import annotations

from typing import Any

from kybern.document import Document
from tests.compare.control.generators.script import (
    ON_OWN_NODES,
    OWN_TAINT,
    WEB,
    Script,
    claim,
    new_image,
    pod_spec,
    template,
    workload,
)  # fmt: skip

# Longer than a scenario, and shorter than statuses.LONG_AGO.
_SLOW = 3600


def _progress(s: Script) -> None:
    s.pods("gone")
    s.pods("ready")


def _scale(s: Script, target: str, most: int = 5) -> None:
    s.patch(s.one(target, f"{target}/scale"), {"spec": {"replicas": s.randint(0, most)}})


def deployment(s: Script) -> None:
    web = "Deployment/web"
    rolling = s.some(0.7, maxSurge=[0, 1, 2, "50%", "100%"], maxUnavailable=[0, 1, 2, "34%", "100%"])
    strategy = s.one({"type": "Recreate"}, *[{"rollingUpdate": rolling}] * 3)
    options = s.some(0.3, revisionHistoryLimit=[0, 1], minReadySeconds=[_SLOW])
    spec = workload(replicas=s.randint(1, 4), strategy=strategy, progressDeadlineSeconds=3 * _SLOW, **options)
    s.create("Deployment", "web", s.some(0.3, annotations=[{"kubernetes.io/change-cause": "first"}]), spec=spec)
    s.pods(s.one("ready", "ready", "ready", "fresh", "unready"))
    s.repeat(
        3, 6, *[lambda: new_image(s, web)] * 3, *[lambda: _progress(s)] * 2, lambda: _scale(s, web),
        lambda: _scale(s, web), lambda: s.one_pod("ready", "unready", "fresh", "failed"),
        lambda: s.spec(web, paused=s.chance(0.6)), lambda: s.delete(s.any_pod()),
        lambda: s.patch(web, {"metadata": {"annotations": {"note": s.one("a", "b", None)}}}),
        lambda: s.spec(web, **s.some(0.6, minReadySeconds=[0, _SLOW], revisionHistoryLimit=[0, 1])),
    )  # fmt: skip
    s.table("Deployment", "ReplicaSet")
    if s.chance(0.3):
        s.cascade(web)
        s.pods("gone")


def replicaset(s: Script) -> None:
    kind = s.one("ReplicaSet", "ReplicaSet", "ReplicationController")
    web, spec = f"{kind}/web", workload(replicas=s.randint(0, 4), **s.some(0.3, minReadySeconds=[_SLOW]))
    if kind == "ReplicationController":
        spec["selector"] = WEB
    s.create(kind, "web", spec=spec)
    s.pods(s.one("ready", "ready", "unready"))
    cost = "controller.kubernetes.io/pod-deletion-cost"
    stray = {"labels": WEB, "annotations": {cost: "100"}}
    s.repeat(
        3, 6, lambda: _scale(s, web), lambda: _scale(s, web, 2), lambda: s.delete(s.any_pod()), lambda: s.pods("gone"),
        lambda: s.one_pod("ready", "unready", "fresh", "failed", "succeeded", "crashing", "waiting"),
        lambda: s.label(s.any_pod(), app=s.one("other", "web")),
        lambda: s.patch(s.any_pod(), {"metadata": {"annotations": {cost: str(s.randint(-99, 99))}}}),
        lambda: s.create("Pod", "stray", stray, spec=pod_spec(nodeName="shared")),
        lambda: s.steps.append({"get": f"{web}/scale", "settle": False}),
    )  # fmt: skip
    s.table(kind, "Pod")
    if s.chance(0.4):
        s.cascade(web)
        s.pods("gone")


def statefulset(s: Script) -> None:
    web = "StatefulSet/web"
    retention = [s.some(0.8, whenDeleted=["Delete", "Retain"], whenScaled=["Delete", "Retain"]) for _ in range(2)]
    options = s.some(
        0.3, podManagementPolicy=["Parallel"], minReadySeconds=[_SLOW], ordinals=[{"start": 1}, {"start": 5}],
        revisionHistoryLimit=[0, 1], persistentVolumeClaimRetentionPolicy=retention,
        updateStrategy=[{"type": "OnDelete"}, *({"rollingUpdate": {"partition": n}} for n in (1, 2))],
    )  # fmt: skip
    pod: Document = {}
    if s.chance(0.4):
        # The claims stay unbound, so the scheduler would not place the pods.
        pod = {"nodeName": "shared"}
        data = {"metadata": {"name": "data"}, "spec": claim(storageClassName="$NS")}
        options |= {"volumeClaimTemplates": [data], "persistentVolumeClaimRetentionPolicy": retention[0]}
    if "podManagementPolicy" not in options:
        s.ordered = ["Pod"]
    replicas = s.randint(1, 3)
    s.create("StatefulSet", "web", spec=workload(pod, replicas=replicas, serviceName="web", **options))
    for _ in range(s.randint(1, replicas)):
        s.pods("ready")
    s.repeat(
        3, 6, *[lambda: new_image(s, web)] * 2, *[lambda: _progress(s)] * 2, *[lambda: _scale(s, web, 3)] * 2,
        lambda: s.one_pod("unready", "unready", "fresh", "failed", "succeeded"), lambda: s.delete(s.any_pod()),
        lambda: s.pods("gone"), lambda: s.spec(web, persistentVolumeClaimRetentionPolicy=retention[1]),
        lambda: s.spec(web, **s.some(0.6, ordinals=[{"start": 0}, {"start": 1}], minReadySeconds=[0, _SLOW])),
    )  # fmt: skip
    s.table("StatefulSet", "ControllerRevision")
    if s.chance(0.25):
        s.ordered = []
        s.cascade(web)
        s.pods("gone")


def daemonset(s: Script) -> None:
    web, count = "DaemonSet/web", s.randint(1, 3)
    for name in "abc"[:count]:
        s.node(name, disk="ssd")
    # Kubernetes replaces pods in random order, so all may be replaced at once.
    updates = [{"maxUnavailable": 9}, {"maxUnavailable": "100%"}, {"maxUnavailable": 0, "maxSurge": "100%"}]
    strategy = s.one({"type": "OnDelete"}, *({"rollingUpdate": u} for u in updates + [{}] * 3 * (count == 1)))
    pod = {**ON_OWN_NODES, **s.some(0.2, hostNetwork=[True])}
    pod["nodeSelector"] = {**pod["nodeSelector"], "disk": "ssd"}
    options = s.some(0.3, minReadySeconds=[_SLOW], revisionHistoryLimit=[0, 1])
    s.create("DaemonSet", "web", spec=workload(pod, updateStrategy=strategy, **options))
    s.pods("ready")

    def node() -> str:
        return f"Node/$NS-{s.choice('abc'[:count])}"

    def taint() -> None:
        more = [{"key": "example.com/t", "effect": s.one("NoSchedule", "NoExecute", "PreferNoSchedule")}]
        s.spec(node(), taints=[OWN_TAINT, *(added := s.one(more, more, []))])
        if not added or added[0]["effect"] != "NoExecute":
            # Kubernetes 1.34 leaves the status stale if no pod has to come or go, until the DaemonSet changes.
            s.hurry()
            s.steps.append({"wait": 1, "settle": False})
            s.patch(web, {"metadata": {"annotations": {"step": str(len(s.steps))}}}, answer=False)

    def update() -> None:
        # Kubernetes' rollout deletes the pod of a node that cannot get a new one.
        if not any(step.get("answer") is False for step in s.steps):
            new_image(s, web)

    s.repeat(
        3, 5, update, update, *[lambda: _progress(s)] * 2, taint, lambda: s.delete(s.any_pod()),
        lambda: s.label(node(), disk=s.one("ssd", "hdd", "hdd")), lambda: s.spec(node(), unschedulable=s.chance(0.7)),
        lambda: s.one_pod("unready", "fresh", "failed", "succeeded"), lambda: s.pods("gone"),
    )  # fmt: skip
    s.table("DaemonSet", node())
    if s.chance(0.2):
        s.cascade(web)


def _job_spec(s: Script) -> Document:
    spec = s.some(0.6, completions=[0, 1, 2, 3, 4], parallelism=[0, 1, 2, 2, 3], backoffLimit=[0, 1, 2])
    spec |= s.some(0.15, suspend=[True], ttlSecondsAfterFinished=[0, 10 * _SLOW], activeDeadlineSeconds=[_SLOW])
    spec |= s.some(0.2, podReplacementPolicy=["Failed", "TerminatingOrFailed"])
    restart, actions = s.one("Never", "Never", "Never", "OnFailure"), ["FailJob", "Ignore", "Count"]
    if s.chance(0.45):
        spec |= {"completionMode": "Indexed", "completions": s.randint(2, 4)}
        rules = [{"succeededIndexes": "0"}, {"succeededCount": 2}, {"succeededIndexes": "0-1", "succeededCount": 1}]
        spec |= s.some(0.3, successPolicy=[{"rules": [rule]} for rule in rules])
        if restart == "Never" and s.chance(0.5):
            spec |= {"backoffLimitPerIndex": s.randint(0, 1), **s.some(maxFailedIndexes=[0, 1])}
            actions.append("FailIndex")
    if restart == "Never" and s.chance(0.4):
        codes = {"operator": s.one("In", "NotIn"), "values": [42], **s.some(containerName=["c"])}
        disrupted = {"action": s.choice(actions), "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}
        spec["podFailurePolicy"] = {"rules": [disrupted, {"action": s.choice(actions), "onExitCodes": codes}]}
        spec.pop("podReplacementPolicy", None)
    return {**spec, "template": template(restartPolicy=restart)}


def job(s: Script) -> None:
    web, spec = "Job/web", _job_spec(s)
    s.create("Job", "web", spec=spec)

    def remove() -> None:
        # A pod that is deleted counts as failed from now, and the back-off of 10 s has to pass.
        s.delete(s.any_pod())
        s.pods("gone")

    def forgets() -> bool:
        """Kubernetes forgets how often an index has failed when it stops that index's pod."""
        failures = (step.get("pods") in ("failed", "disrupted") or "delete" in step for step in s.steps)
        return "backoffLimitPerIndex" in spec and any(failures)

    def resize() -> None:
        if forgets():
            return
        size = s.randint(1, 4)
        s.spec(web, parallelism=size, **({"completions": size} if "completionMode" in spec and s.chance() else {}))
        s.pods("gone")

    def suspend() -> None:
        if forgets():
            return
        s.spec(web, suspend=True)
        s.pods("gone")
        s.spec(web, suspend=False)

    s.repeat(
        3, 6, *[lambda: s.one_pod("succeeded")] * 3, *[lambda: s.one_pod("failed", exit=s.one(1, 42))] * 3,
        lambda: s.one_pod("disrupted", "crashing", "ready"), lambda: s.pods("ready"), lambda: s.pods("gone"), resize,
        s.one(suspend, suspend, remove),
    )  # fmt: skip
    s.pods("gone")
    s.table("Job", "Pod")
    if s.chance(0.2):
        s.cascade(web)
        s.pods("gone")


def _schedule(s: Script) -> str:
    """Due at most once an hour, so that it is unlikely to come due while the scenario plays."""
    if s.chance(0.2):
        return str(s.one("@hourly", "@daily", "@weekly", "@monthly", "@yearly", "@midnight", "@annually"))
    fields: list[Any] = [
        s.one(0, 7, 59), s.one("*", "*/5", "3", "9-17/4", "0,12", "22/1"), s.one("*", "*", "?", "1,15", "*/7", "31"),
        s.one("*", "*", "*", "*/2", "JAN-jun", "12"), s.one("*", "*", "?", "0", "mon-fri", "*/2", "6,SUN"),
    ]  # fmt: skip
    if s.chance(0.1):
        fields[s.randrange(5)] = s.one("60", "7-1", "*/0", "L", "1#2", "", "1,", "1 1", "+1", "1-", "7")
    return " ".join(map(str, fields))


def cronjob(s: Script) -> None:
    web = "CronJob/web"
    options = s.some(
        concurrencyPolicy=["Forbid", "Replace"], startingDeadlineSeconds=[4 * _SLOW, 10**6],
        successfulJobsHistoryLimit=[0, 1], failedJobsHistoryLimit=[0],
        timeZone=["Etc/UTC", "Asia/Tokyo", "Asia/Kathmandu", "America/Phoenix", "Asia/Tokyo", "Local", "asia/tokyo"],
    )  # fmt: skip
    jobs = {"metadata": {"labels": WEB}, "spec": {"backoffLimit": 0, "template": template(restartPolicy="Never")}}
    s.create("CronJob", "web", spec={"schedule": _schedule(s), "jobTemplate": jobs, **options})

    def miss() -> None:
        s.patch(f"{web}/status", {"status": {"lastScheduleTime": f"$T-{s.one(2, 30, 200, 2000) * _SLOW}"}})

    def reschedule() -> None:
        s.spec(web, suspend=True, schedule=_schedule(s))
        miss()
        s.spec(web, suspend=False)

    miss()
    # Moving the last run back would hide a finished Job's run from the status, and Kybern keeps such a Job.
    limited = any(name.endswith("HistoryLimit") for name in options)
    s.repeat(
        1,
        3,
        *([] if limited else [reschedule]),
        lambda: s.pods("succeeded"),
        lambda: s.pods("failed"),
        lambda: s.cascade("Job/#0"),
    )
    s.table("CronJob")
