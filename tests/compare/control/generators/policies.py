"""Quotas, limit ranges, disruption budgets, admission of pods, and the scheduler."""

from __future__ import annotations

from typing import Any

from kybern.document import Document
from tests.compare.control.generators.script import ON_OWN_NODES, OWN_TAINT, WEB, Script, claim, pod_spec, workload

_CPU, _MEMORY = ["100m", "250m", "500m", "1", "2"], ["64Mi", "100M", "256Mi", "1Gi"]
# Pod-level resources. In Kubernetes the second exempts its pod from stating the amounts that a quota limits.
_TOTALS = [{"limits": {"cpu": "4", "memory": "4Gi"}}, {"requests": {"cpu": "4"}}]


def _amounts(s: Script, share: float = 0.6) -> Document:
    return s.some(share, cpu=_CPU, memory=_MEMORY)


def _resources(s: Script) -> Document:
    requests = _amounts(s)
    larger = {name: s.one(amount, {"cpu": "2", "memory": "1Gi"}[name]) for name, amount in requests.items()}
    both = {"requests": requests, "limits": larger}
    return s.choice([{}, {"requests": requests}, {"limits": requests}, both, both])


def _sized_pod(s: Script, totals: list[Document], **fields: Any) -> Document:
    spec = pod_spec(container={"resources": _resources(s)}, **fields)
    if s.chance(0.3):
        spec["containers"].append({"name": "d", "image": "i", "resources": _resources(s)})
    spec["initContainers"] = [
        {"name": f"i{n}", "image": "i", "resources": _resources(s), **s.some(restartPolicy=["Always"])}
        for n in range(s.one(0, 0, 1, 2))
    ]
    return spec | s.some(0.1, resources=totals)


def _resize(s: Script) -> None:
    containers = [{"name": "c", "resources": _resources(s)}]
    s.patch(f"{s.any_pod()}/resize", {"spec": {"containers": containers}}, type="strategic")


def quota(s: Script) -> None:
    compute = {"pods": ["1", "2"], "cpu": ["1"], "requests.memory": ["300Mi", "2Gi"], "limits.cpu": ["2", "5"]}
    others = {
        "count/pods": ["2"], "services": ["1"], "services.nodeports": ["0", "2"], "services.loadbalancers": ["0"],
        "configmaps": ["2"], "persistentvolumeclaims": ["1"], "requests.storage": ["2Gi"], "count/jobs.batch": ["0"],
        "$NS.storageclass.storage.k8s.io/requests.storage": ["1Gi"], "requests.example.com/gpu": ["1"],
    }  # fmt: skip
    spec: Document = {"hard": s.some(0.4, **compute)}
    if s.chance(0.35):
        operator = s.one("In", "NotIn", "Exists", "DoesNotExist")
        match = {
            "scopeName": "PriorityClass",
            "operator": operator,
            **({"values": ["$NS"]} if "In" in operator else {}),
        }
        scopes = [[name] for name in ("Terminating", "NotTerminating", "BestEffort", "NotBestEffort")]
        spec |= s.one({"scopes": s.choice(scopes)}, {"scopeSelector": {"matchExpressions": [match]}})
    else:
        spec["hard"] |= s.some(0.4, **others)
    s.create("PriorityClass", "$NS", value=0)
    s.create("ResourceQuota", "q", spec=spec)

    def name() -> str:
        """A new one: Kubernetes charges for an object that exists already, until its next periodic sync."""
        return f"o{len(s.steps)}"

    def pod() -> None:
        options = s.some(0.3, activeDeadlineSeconds=[9999], priorityClassName=["$NS"])
        s.create("Pod", name(), spec=_sized_pod(s, _TOTALS[:1], **options))

    def service() -> None:
        ports = [{"name": f"p{n}", "port": 80 + n} for n in range(s.randint(1, 3))]
        s.create("Service", name(), spec={"type": s.one("ClusterIP", "NodePort"), "ports": ports})

    def new_claim() -> None:
        s.create("PersistentVolumeClaim", name(), spec=claim(s.one("1Gi", "1500M"), storageClassName="$NS"))

    s.repeat(
        4, 7, pod, pod, pod, pod, service, new_claim, lambda: s.create("ConfigMap", name()),
        lambda: s.one_pod("succeeded", "failed"), lambda: s.delete(s.any_pod(), gracePeriodSeconds=s.one(0, 9999)),
        lambda: s.spec("ResourceQuota/q", hard={"pods": s.one("0", "5", None)}), lambda: _resize(s),
    )  # fmt: skip
    s.table("ResourceQuota")


def limitrange(s: Script) -> None:
    low, high = {"cpu": _CPU[:2], "memory": _MEMORY[:2]}, {"cpu": _CPU[3:], "memory": _MEMORY[2:]}
    ratio = {"cpu": ["2", "4", "1500m"], "memory": ["1", "8"]}

    def bounds() -> Document:
        return s.some(0.5, min=[s.some(0.7, **low)], max=[s.some(0.7, **high)]) | s.some(
            0.2, maxLimitRequestRatio=[s.some(0.6, **ratio)]
        )

    defaults = s.some(default=[{"cpu": "500m", "memory": "256Mi"}, {"cpu": "1"}], defaultRequest=[{"cpu": "250m"}])
    limits = [
        {"type": "Container", **bounds(), **defaults},
        {"type": "Pod", **bounds()},
        {"type": "PersistentVolumeClaim", "min": {"storage": "1Gi"}, **s.some(max=[{"storage": "2Gi"}])},
    ]
    s.create("LimitRange", "l", spec={"limits": s.sample(limits, s.randint(1, 3))})
    for name in "abcde":
        s.create("Pod", name, spec=_sized_pod(s, _TOTALS))
        s.steps[-1] |= {"settle": False, "query": "dryRun=All"}
    s.create("PersistentVolumeClaim", "a", spec=claim(s.one("1G", "1Gi", "3Gi"), storageClassName="$NS"))
    s.create("Pod", "p", spec=pod_spec(container={"resources": _resources(s)}))
    _resize(s)


def budget(s: Script) -> None:
    owner = s.one("", "Deployment", "ReplicaSet", "StatefulSet")
    if owner:
        options: Document = {"podManagementPolicy": "Parallel"} if owner == "StatefulSet" else {}
        s.create(owner, "web", spec=workload(replicas=s.randint(2, 4), **options))
    for name in "abc" if not owner else s.one("", "a") if owner == "StatefulSet" else "":
        s.create("Pod", name, {"labels": {**WEB, "bare": "yes"}}, spec=pod_spec())
    s.pods("ready")

    def new_budget(name: str = "second") -> None:
        spec = {s.one("minAvailable", "maxUnavailable"): s.one(0, 1, 1, 2, "34%", "50%", "100%")}
        spec |= s.some(0.9, selector=[*[{"matchLabels": WEB}] * 4, {}, {"matchLabels": {"app": "other"}}])
        spec |= s.some(0.3, unhealthyPodEvictionPolicy=["AlwaysAllow", "IfHealthyBudget"])
        s.create("PodDisruptionBudget", name, spec=spec)

    new_budget("web")
    s.repeat(
        3, 6, *[lambda: s.evict(s.any_pod(), **s.some(0.15, dryRun=[["All"]], gracePeriodSeconds=[0, 500]))] * 5,
        *[lambda: s.one_pod("unready", "unready", "ready", "succeeded", "waiting")] * 2, lambda: s.pods("gone"),
        s.one(new_budget, lambda: s.pods("ready"), lambda: s.spec("PodDisruptionBudget/web", minAvailable=1)),
    )  # fmt: skip
    s.table("PodDisruptionBudget")


def admission(s: Script) -> None:
    overhead, toleration = {"cpu": "100m"}, {"key": "sandbox", "operator": "Exists"}
    scheduling = s.some(0.7, nodeSelector=[{"sandbox": "yes"}], tolerations=[[toleration]])
    s.create(
        "RuntimeClass", "$NS", handler="runc", **s.some(0.6, overhead=[{"podFixed": overhead}], scheduling=[scheduling])
    )
    s.hurry()
    s.create("PriorityClass", "$NS", value=s.one(-5, 0), **s.some(preemptionPolicy=["Never"]))
    s.hurry()
    level = {f"pod-security.kubernetes.io/{s.one('enforce', 'warn')}": s.one("baseline", "restricted")}
    s.label("Namespace/$NS", **s.one({}, {}, level))
    s.hurry()
    s.create(
        "ServiceAccount", "app", **s.some(imagePullSecrets=[[{"name": "pull"}]], automountServiceAccountToken=[False])
    )
    contexts = [{"privileged": True}, {"runAsUser": 0}, {"capabilities": {"add": ["SYS_ADMIN"], "drop": ["ALL"]}}]
    for name in "abcdefgh":
        options = s.some(
            0.17, runtimeClassName=["$NS", "$NS", "$NS", "none"], overhead=[overhead, {"cpu": "1"}], priority=[0, 7],
            nodeSelector=[{"sandbox": "no"}, {"disk": "ssd"}], priorityClassName=["$NS", "$NS", "none"],
            tolerations=[[toleration], [{"operator": "Exists"}], [{**toleration, "effect": "NoSchedule"}]],
            preemptionPolicy=["Never", "PreemptLowerPriority"], serviceAccountName=["app", "app", "none"],
            automountServiceAccountToken=[True, None], imagePullSecrets=[[{"name": "own"}]], hostNetwork=[True],
            volumes=[[{"name": "v", "hostPath": {"path": "/"}}]],
        )  # fmt: skip
        s.create("Pod", name, spec=pod_spec(container=s.some(0.2, securityContext=contexts), **options))
        s.steps[-1] |= {"settle": False, "query": "dryRun=All"}


def scheduling(s: Script) -> None:
    """One node, so that no tie decides."""
    node = "Node/$NS-a"
    s.create("PriorityClass", "$NS", value=100, **s.some(0.2, preemptionPolicy=["Never"]))
    s.hurry()
    s.node("a", cpu="2", disk="ssd")
    term = {"labelSelector": {"matchLabels": WEB}, "topologyKey": "kubernetes.io/hostname"}
    affinities = [
        {k: {"requiredDuringSchedulingIgnoredDuringExecution": [term]}} for k in ("podAffinity", "podAntiAffinity")
    ]

    def pod(name: str, **fields: Any) -> None:
        container: Document = {"resources": {"requests": {"cpu": s.one("300m", "1100m", "1200m", "3")}}}
        container |= s.some(0.2, ports=[[{"containerPort": 80, "hostPort": 8080}]])
        options = s.some(0.2, affinity=affinities, schedulingGates=[[{"name": "example.com/gate"}]])
        spec = pod_spec(container=container) | ON_OWN_NODES | options | fields
        if s.chance(0.3):
            spec["tolerations"] = [*spec["tolerations"], {"key": "example.com/t", "operator": "Exists"}]
        s.create("Pod", name, s.some(0.6, labels=[WEB]), spec=spec)

    pod("a")
    s.pods("ready")
    taint = {"key": "example.com/t", "effect": s.one("NoSchedule", "NoExecute")}
    s.one(lambda: None, lambda: s.spec(node, taints=[OWN_TAINT, taint]), lambda: s.spec(node, unschedulable=True))()
    pod("b", **s.some(0.6, priorityClassName=["$NS"]))
    s.repeat(
        1, 3, lambda: s.pods("gone"), lambda: s.delete("Pod/a", gracePeriodSeconds=0), lambda: s.pods("succeeded"),
        lambda: s.spec("Pod/b", schedulingGates=None), lambda: s.spec(node, taints=[OWN_TAINT], unschedulable=False),
    )  # fmt: skip
    s.table("Pod")
