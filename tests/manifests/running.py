"""Waits for workloads, and checks that their pods have what they asked for."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from kybern.document import Document
from tests.lab.cluster.clusters import Cluster
from tests.manifests.files import WORKLOADS, namespace_of, of_kind, stream, title


def jobs_of(cluster: Cluster, documents: Sequence[Document]) -> list[Document]:
    """Starts each CronJob once, without waiting for its schedule. The Jobs go with their CronJob."""
    jobs = []
    for cron in of_kind(documents, "CronJob"):
        name = cron["metadata"]["name"]
        words = ("create", "job", f"{name}-once", f"--from=cronjob/{name}", "--namespace", namespace_of(cron))
        jobs.append(json.loads(cluster.kubectl(*words, "--output=json")))
    return jobs


def unready(cluster: Cluster, documents: Sequence[Document]) -> Iterator[str]:
    """The workloads that do not become ready, or do not complete."""
    waiting = {title(d): d for d in of_kind(documents, *WORKLOADS) if d["kind"] != "CronJob"}

    def ready() -> bool:
        words = ("get", "--ignore-not-found", "--output=json", "-f", "-")
        answer = json.loads(cluster.kubectl(*words, stdin=stream(list(waiting.values()))) or '{"items": []}')
        by_title = {title(each): each for each in answer.get("items", [answer])}
        for name, sent in list(waiting.items()):
            if _ready(by_title[name]) if name in by_title else "ttlSecondsAfterFinished" in sent["spec"]:
                del waiting[name]
        time.sleep(1 if waiting else 0)
        return not waiting

    with contextlib.suppress(AssertionError):
        cluster.until(lambda: not waiting or ready(), "all workloads are ready")
    events = cluster.get("events", "--all-namespaces", "--field-selector=type=Warning")["items"] if waiting else []
    for name, sent in waiting.items():
        event_messages = {
            e["message"] for e in events if e["involvedObject"]["name"].startswith(sent["metadata"]["name"])
        }
        yield f"{name} is not ready: {'; '.join(sorted(event_messages))}"


def _ready(found: Document) -> bool:
    status = found.get("status", {})
    if found["kind"] in ("Pod", "Job"):
        return any(c["type"] in ("Ready", "Complete") and c["status"] == "True" for c in status.get("conditions", ()))
    if found["kind"] == "DaemonSet":
        return bool(0 < status.get("numberReady", 0) == status["desiredNumberScheduled"])
    return bool(status.get("readyReplicas", 0) == found["spec"]["replicas"])


def inside(cluster: Cluster, pod: Document, script: str, container: str = "") -> str:
    """What a shell script prints in a pod."""
    name = container or pod["spec"]["containers"][0]["name"]
    where = (pod["metadata"]["name"], "--namespace", namespace_of(pod), "--container", name)
    return cluster.kubectl("exec", *where, "--", "/bin/sh", "-c", script)


def unmet(cluster: Cluster, pod: Document) -> Iterator[str]:
    """Where users, rights, mounts and namespaces differ from the pod's spec, as seen from inside."""
    spec = pod["spec"]
    node = Path("/run/netns", cluster.lab.names.namespace(spec["nodeName"])).stat().st_ino
    script = "cat /proc/self/status; echo ==; cat /proc/mounts; echo ==; ls -l /proc/self/ns"
    for container in spec["containers"]:
        process, table, spaces = inside(cluster, pod, script, container["name"]).split("==\n")
        status = {key: value.split() for key, _, value in (line.partition(":") for line in process.splitlines())}
        read_only = {words[1]: words[3].startswith("ro") for words in map(str.split, table.splitlines())}
        context = spec.get("securityContext", {}) | container.get("securityContext", {})
        rights = context.get("capabilities", {})
        holds = {
            "runAsUser": int(status["Uid"][0]) == context.get("runAsUser", 0),
            "runAsGroup": status["Gid"][0] == str(context.get("runAsGroup", status["Gid"][0])),
            "fsGroup": "fsGroup" not in context or str(context["fsGroup"]) in status["Groups"],
            "allowPrivilegeEscalation": context.get("allowPrivilegeEscalation", True) or status["NoNewPrivs"] == ["1"],
            "seccompProfile": context.get("seccompProfile") != {"type": "RuntimeDefault"} or status["Seccomp"] == ["2"],
            "capabilities": "ALL" not in rights.get("drop", ())
            or int(status["CapBnd"][0], 16).bit_count() == len(rights.get("add", ())),
            "readOnlyRootFilesystem": read_only["/"] == context.get("readOnlyRootFilesystem", False),
            "hostNetwork": (f"net:[{node}]" in spaces) == spec.get("hostNetwork", False),
            "hostPID": (str(Path("/proc/self/ns/pid").readlink()) in spaces) == spec.get("hostPID", False),
        }
        for mount in container.get("volumeMounts", ()):
            path = str(Path("/", mount["mountPath"]))
            holds[f"mount at {path}"] = path in read_only and read_only[path] >= mount.get("readOnly", False)
        for port in container.get("ports", ()):
            if port.get("hostPort") and port["protocol"] == "TCP":
                url = f"http://{pod['status']['hostIP']}:{port['hostPort']}/"
                curl = cluster.command.run("exec", "m1", "--", "curl", "-fsm5", "--noproxy", "*", url)
                holds[f"hostPort {port['hostPort']}"] = curl.returncode == 0
        yield from (f"{title(pod)}, {container['name']}: wrong {what}" for what, good in holds.items() if not good)
