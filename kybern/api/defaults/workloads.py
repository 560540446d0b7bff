"""Defaults of workloads."""

from __future__ import annotations

from typing import Any

from kybern.api.defaults import pods, storage


def deployment(document: dict[str, Any]) -> None:
    """Defaults of a Deployment."""
    spec = document.setdefault("spec", {})
    spec.setdefault("replicas", 1)
    spec.setdefault("revisionHistoryLimit", 10)
    spec.setdefault("progressDeadlineSeconds", 600)
    strategy = spec.setdefault("strategy", {})
    if not strategy.get("type"):
        strategy["type"] = "RollingUpdate"
    if strategy["type"] == "RollingUpdate":
        rolling = strategy.setdefault("rollingUpdate", {})
        rolling.setdefault("maxUnavailable", "25%")
        rolling.setdefault("maxSurge", "25%")
    pods.pod_template(spec.setdefault("template", {}))


def replica_set(document: dict[str, Any]) -> None:
    """Defaults of a ReplicaSet."""
    spec = document.setdefault("spec", {})
    spec.setdefault("replicas", 1)
    if "template" in spec:
        pods.pod_template(spec["template"])


def stateful_set(document: dict[str, Any]) -> None:
    """Defaults of a StatefulSet."""
    spec = document.setdefault("spec", {})
    spec.setdefault("replicas", 1)
    spec.setdefault("revisionHistoryLimit", 10)
    spec.setdefault("podManagementPolicy", "OrderedReady")
    strategy = spec.setdefault("updateStrategy", {})
    if not strategy.get("type"):
        strategy["type"] = "RollingUpdate"
    if strategy["type"] == "RollingUpdate":
        strategy.setdefault("rollingUpdate", {}).setdefault("partition", 0)
    retention = spec.setdefault("persistentVolumeClaimRetentionPolicy", {})
    retention.setdefault("whenDeleted", "Retain")
    retention.setdefault("whenScaled", "Retain")
    for claim in spec.get("volumeClaimTemplates") or ():
        claim.setdefault("apiVersion", "v1")
        claim.setdefault("kind", "PersistentVolumeClaim")
        storage.claim(claim)
    if "template" in spec:
        pods.pod_template(spec["template"])


def daemon_set(document: dict[str, Any]) -> None:
    """Defaults of a DaemonSet."""
    spec = document.setdefault("spec", {})
    spec.setdefault("revisionHistoryLimit", 10)
    strategy = spec.setdefault("updateStrategy", {})
    if not strategy.get("type"):
        strategy["type"] = "RollingUpdate"
    if strategy["type"] == "RollingUpdate":
        rolling = strategy.setdefault("rollingUpdate", {})
        rolling.setdefault("maxUnavailable", 1)
        rolling.setdefault("maxSurge", 0)
    if "template" in spec:
        pods.pod_template(spec["template"])


def replication_controller(document: dict[str, Any]) -> None:
    """Defaults of a ReplicationController: selector and labels come from its pod template."""
    spec = document.setdefault("spec", {})
    spec.setdefault("replicas", 1)
    spec.setdefault("minReadySeconds", 0)
    template = spec.get("template")
    if template is None:
        return
    pods.pod_template(template)
    labels = (template.get("metadata") or {}).get("labels")
    if labels:
        if not spec.get("selector"):
            spec["selector"] = dict(labels)
        metadata = document.setdefault("metadata", {})
        if not metadata.get("labels"):
            metadata["labels"] = dict(labels)


_UID_LABELS = ("batch.kubernetes.io/controller-uid", "controller-uid")
_NAME_LABELS = ("batch.kubernetes.io/job-name", "job-name")


def job(document: dict[str, Any]) -> None:
    """Defaults of a Job. A generated selector uses the Job's uid."""
    spec = document.setdefault("spec", {})
    if "completions" not in spec and "parallelism" not in spec:
        spec["completions"] = 1
    spec.setdefault("parallelism", 1)
    spec.setdefault("backoffLimit", 2**31 - 1 if "backoffLimitPerIndex" in spec else 6)
    spec.setdefault("completionMode", "NonIndexed")
    spec.setdefault("suspend", False)
    spec.setdefault("manualSelector", False)
    policy = spec.get("podFailurePolicy")
    spec.setdefault("podReplacementPolicy", "Failed" if policy else "TerminatingOrFailed")
    _failure_policy(spec)
    template = spec.get("template")
    if template is None:
        return
    pods.pod_template(template)
    metadata = document.get("metadata") or {}
    if not spec["manualSelector"] and not spec.get("selector") and metadata.get("uid"):
        labels = template.setdefault("metadata", {}).setdefault("labels", {})
        labels.update(dict.fromkeys(_UID_LABELS, metadata["uid"]))
        labels.update(dict.fromkeys(_NAME_LABELS, metadata["name"]))
        spec["selector"] = {"matchLabels": {_UID_LABELS[0]: metadata["uid"]}}
    if not metadata.get("labels") and (labels := (template.get("metadata") or {}).get("labels")):
        metadata["labels"] = dict(labels)


def _failure_policy(spec: dict[str, Any]) -> None:
    for rule in (spec.get("podFailurePolicy") or {}).get("rules") or ():
        for condition in rule.get("onPodConditions") or ():
            condition.setdefault("status", "True")


def cron_job(document: dict[str, Any]) -> None:
    """Defaults of a CronJob. Its Jobs get theirs when they are made."""
    spec = document.setdefault("spec", {})
    spec.setdefault("concurrencyPolicy", "Allow")
    spec.setdefault("suspend", False)
    spec.setdefault("successfulJobsHistoryLimit", 3)
    spec.setdefault("failedJobsHistoryLimit", 1)
    job_spec = (spec.get("jobTemplate") or {}).get("spec") or {}
    _failure_policy(job_spec)
    template = job_spec.get("template")
    if template is not None:
        pods.pod_template(template)
