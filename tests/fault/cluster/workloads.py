"""The manifests of the fault test. Every pod runs recorder.sh.

| role | what | why |
|---|---|---|
| database | a StatefulSet on claims | its rows must survive |
| member | a StatefulSet without volumes, with a grace period of 0 | it could run anywhere, but never twice |
| recreate | a Deployment of one pod with the strategy Recreate | the same |
| bare | a pod on each node | nobody would replace it |
| job | plain and indexed Jobs, one after the other | each index runs once |
| web | a Deployment | it may move at any time |
"""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from kybern.document import Document
from tests.fault.cluster.history import BARE, DATABASE, JOB, MEMBER, RECREATE, WEB

INDEXES = 3
# Of half a second each.
_JOB_STEPS = 20
_FIELDS = {
    "POD": "metadata.name",
    "POD_UID": "metadata.uid",
}


def replicas(nodes: Sequence[str]) -> dict[str, int]:
    """How many pods of each role run all the time."""
    return {DATABASE: 3, MEMBER: len(nodes), RECREATE: 1, BARE: len(nodes), WEB: 3}


def services(nodes: Sequence[str]) -> list[Document]:
    """Everything but the Jobs."""
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "100Mi"}}}
    parallel = {"podManagementPolicy": "Parallel"}
    controllers: dict[str, tuple[str, Document]] = {
        DATABASE: (
            "StatefulSet",
            {**parallel, "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}]},
        ),
        MEMBER: ("StatefulSet", parallel),
        RECREATE: ("Deployment", {"strategy": {"type": "Recreate"}}),
        WEB: ("Deployment", {}),
    }
    documents = []
    for role, (kind, spec) in controllers.items():
        common = {"replicas": replicas(nodes)[role], "selector": {"matchLabels": {"role": role}}}
        template = _template(role)
        if role == DATABASE:
            # The last node gets twins, which lack its volumes or have copies of them.
            term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "NotIn", "values": nodes[-1:]}]}
            required = {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}
            template["spec"]["affinity"] = {"nodeAffinity": required}
        documents.append(_document("apps/v1", kind, role, {**common, **spec, "template": template}))
    for node in nodes:
        documents.append(_document("v1", "Pod", f"{BARE}-{node}", {**_template(BARE)["spec"], "nodeName": node}))
    return documents


def job(name: str, indexes: int) -> Document:
    """A Job, indexed if it has several indexes. Reboots may cost it any number of pods."""
    template = _template(JOB, JOB=name, STEPS=str(_JOB_STEPS))
    template["spec"]["restartPolicy"] = "Never"
    indexed = {"completionMode": "Indexed", "completions": indexes, "parallelism": indexes} if indexes > 1 else {}
    return _document("batch/v1", "Job", name, {"backoffLimit": 1000, "template": template, **indexed})


def _template(role: str, **variables: str) -> Document:
    environment: list[Document] = [{"name": k, "value": v} for k, v in {"ROLE": role, **variables}.items()]
    environment += [{"name": k, "valueFrom": {"fieldRef": {"fieldPath": path}}} for k, path in _FIELDS.items()]
    script = Path(__file__).with_name("recorder.sh").read_text()
    container = {"name": "main", "image": "kybern/busybox:1", "command": ["sh", "-c", script], "env": environment}
    if role == DATABASE:
        container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    apart = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"role": role}}}
    spec = {
        "containers": [container],
        "terminationGracePeriodSeconds": 0 if role == MEMBER else 5,
        "topologySpreadConstraints": [{**apart, "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway"}],
        # It brings the node's /dev/shm, where the witness folder is. A hostPath volume could make the cluster treat
        # the pod as tied to its node, and so hide what it does to pods that are not.
        "hostIPC": True,
    }
    return {"metadata": {"labels": {"role": role}}, "spec": spec}


def _document(version: str, kind: str, name: str, spec: Document) -> Document:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}
