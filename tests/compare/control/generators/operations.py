"""What kubectl's subcommands send, and workloads that adopt pods, wait for other objects, or are refused their pods."""

from __future__ import annotations

from kybern.document import Document
from tests.compare.control.generators.script import (
    ON_OWN_NODES,
    WEB,
    Script,
    claim,
    new_image,
    pod_spec,
    template,
    workload,
)

_KINDS = ("Deployment", "ReplicaSet", "ReplicationController", "StatefulSet", "DaemonSet", "Job")


def _create(s: Script, kind: str, pod: Document | None = None, name: str = "web") -> None:
    """A workload with one pod."""
    pod = {**(pod or {}), **(ON_OWN_NODES if kind == "DaemonSet" else {})}
    spec = workload(pod | ({"restartPolicy": "Never"} if kind == "Job" else {}))
    own: Document = {"Job": {"manualSelector": True}, "ReplicationController": {"selector": WEB}}
    s.create(kind, name, spec=spec | own.get(kind, {}))


def _kind(s: Script, *kinds: str) -> str:
    if (kind := s.choice(kinds)) == "DaemonSet":
        s.node("a")
    return kind


def kubectl(s: Script) -> None:
    kind = _kind(s, "Deployment", "Deployment", "StatefulSet", "DaemonSet")
    web = f"{kind}/web"
    _create(s, kind)
    s.pods("ready")

    def in_template(**parts: Document) -> None:
        s.patch(web, {"spec": {"template": parts}}, type="strategic")

    def set_container(**fields: object) -> None:
        in_template(spec={"$setElementOrder/containers": [{"name": "c"}], "containers": [{"name": "c", **fields}]})

    def set_env() -> None:
        variable = s.one({"value": "1"}, {"$patch": "delete"}, {"value": None, "valueFrom": {"fieldRef": field}})
        set_container(env=[{"name": "A", **variable}])

    def undo() -> None:
        old = template(**(ON_OWN_NODES if kind == "DaemonSet" else {}))
        if kind == "Deployment":
            s.patch(web, [{"op": "replace", "path": "/spec/template", "value": old}], type="json")
        else:
            s.patch(web, {"spec": {"template": {"$patch": "replace", **old}}}, type="strategic")

    def apply() -> None:
        spec = {"template": {"spec": {"containers": [{"name": "c", "image": s.one("web:1", "web:2")}]}}}
        body = {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": "web"}, "spec": spec}
        s.patch(web, body, type="apply", query=f"fieldManager=kubectl&force={s.one('true', 'false')}", answer=False)

    def debug() -> None:
        container = {"name": s.one("debugger", "c"), "image": "i", **s.some(targetContainerName=["c", "none"])}
        body = {"spec": {"ephemeralContainers": [container]}}
        s.patch(f"{s.any_pod()}/ephemeralcontainers", body, type="strategic")

    def roll() -> None:
        s.pods("gone")
        s.pods("ready")

    field = {"fieldPath": "metadata.name"}
    restarted = {"annotations": {"kubectl.kubernetes.io/restartedAt": "$T-60"}}
    cause = {"metadata": {"annotations": {"kubernetes.io/change-cause": s.one("first", "second")}}}
    for _ in range(s.randint(2, 3)):
        s.one(
            lambda: in_template(metadata=restarted), lambda: set_container(image="web:2"), set_env, undo, apply, debug,
            lambda: set_container(resources={"limits": {"cpu": "200m"}}), lambda: s.patch(web, cause),
            lambda: s.patch(f"{web}/scale", {"spec": {"replicas": s.one(0, 2)}}),
        )()  # fmt: skip
        roll()
    s.table(kind, s.one("ControllerRevision", "ReplicaSet"))


def adoption(s: Script) -> None:
    """`kubectl delete --cascade=orphan`, and the same workload again."""
    kind = _kind(s, *_KINDS)
    _create(s, kind)
    s.pods("ready")
    s.delete(f"{kind}/web", propagationPolicy="Orphan")
    s.repeat(0, 1, lambda: s.label(s.any_pod(), app="other"), lambda: s.delete(s.any_pod()))
    # Kubernetes tells revisions and Jobs' pods by their labels only.
    other = kind not in ("StatefulSet", "DaemonSet", "Job") and s.chance(0.3)
    # To Kubernetes, the pods of a DaemonSet's first template are up to date with the first template of the next.
    image = s.one("web:1", "web:1", "web:1" if kind == "DaemonSet" else "web:2")
    _create(s, kind, {"image": image}, "new" if other else "web")
    s.pods("gone")
    s.pods("ready")


def late(s: Script) -> None:
    """A pod's class, claim, volume and node, in any order."""
    volumes = [{"name": "v", "persistentVolumeClaim": {"claimName": "a"}}]
    volume = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "storageClassName": "$NS"}
    mode = s.one("Immediate", "WaitForFirstConsumer")
    s.create("StorageClass", "$NS", provisioner="kubernetes.io/no-provisioner", volumeBindingMode=mode)
    s.create("PersistentVolume", "$NS", spec={**volume, "csi": {"driver": "example.com", "volumeHandle": "$NS"}})
    s.create("PersistentVolumeClaim", "a", spec=claim(storageClassName="$NS"))
    s.create("Pod", "p", {"labels": WEB}, spec=pod_spec(volumes=volumes) | ON_OWN_NODES)
    s.node("a")
    s.shuffle(s.steps)
    s.pods("ready")


def refused(s: Script) -> None:
    """Admission refuses a workload's pods, and then takes them."""
    kind = _kind(s, *_KINDS)
    enforce = "pod-security.kubernetes.io/enforce"
    if s.chance():
        _create(s, kind, {"serviceAccountName": "app"})
        s.table(kind)
        s.create("ServiceAccount", "app")
    else:
        s.label("Namespace/$NS", **{enforce: "restricted"})
        _create(s, kind)
        s.label("Namespace/$NS", **{enforce: None})
    # The controllers try again after a back-off.
    s.hurry()
    s.steps.append({"wait": 20})
    if kind != "Job" and s.chance():
        s.pods("ready")
        new_image(s, f"{kind}/web")
