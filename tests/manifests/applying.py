"""Applies documents as their users do, and checks that nothing is lost, changes needlessly or stays behind."""

from __future__ import annotations

import contextlib
import json
import time
from collections.abc import Iterator, Sequence
from typing import Any

from kybern.document import Document
from tests.lab.cluster.clusters import Cluster
from tests.manifests.files import DEFINITION, of_kind, stream, title

# Client-side apply keeps a copy in an annotation; on Kubernetes too, larger documents need server-side apply.
_LARGEST = 256 * 1024
_FIRST = ("Namespace", DEFINITION)
# They go last: their servers do not run, and they could refuse the documents that follow.
_LAST = ("ValidatingWebhookConfiguration", "MutatingWebhookConfiguration")
_POLICY = {"apiVersion": "admissionregistration.k8s.io/v1", "metadata": {"name": "no-pod-starts"}}
_GATE = 'Object{spec: Object.spec{schedulingGates: [Object.spec.schedulingGates{name: "example.com/held"}]}}'
_PODS = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
_HOLD: list[Document] = [
    {
        **_POLICY,
        "kind": "MutatingAdmissionPolicy",
        "spec": {
            "reinvocationPolicy": "Never",
            "matchConstraints": {"resourceRules": [_PODS]},
            "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": _GATE}}],
        },
    },
    {**_POLICY, "kind": "MutatingAdmissionPolicyBinding", "spec": {"policyName": "no-pod-starts"}},
]


@contextlib.contextmanager
def pods_held(cluster: Cluster) -> Iterator[None]:
    """Pods are created but not scheduled, so no node asks a registry for an image."""
    cluster.kubectl("apply", "-f", "-", stdin=stream(_HOLD))
    try:
        trial = ("run", "trial", "--image=none", "--dry-run=server", "--output=json")
        cluster.until(lambda: "schedulingGates" in cluster.kubectl(*trial), "pods are held")
        yield
    finally:
        cluster.kubectl("delete", "-f", "-", stdin=stream(_HOLD))


def apply(cluster: Cluster, documents: Sequence[Document], *, server_side: bool) -> dict[str, Document]:
    """The objects as the API answered, by title."""
    first, last = of_kind(documents, *_FIRST), of_kind(documents, *_LAST)
    applied = _apply(cluster, first, server_side)
    if of_kind(first, DEFINITION):
        cluster.kubectl("wait", "--for=condition=Established", "--all", "crd", "--timeout=120s")
    return applied | _apply(cluster, [d for d in documents if d["kind"] not in _FIRST + _LAST] + last, server_side)


def _apply(cluster: Cluster, documents: Sequence[Document], server_side: bool) -> dict[str, Document]:
    applied: dict[str, Document] = {}
    for side in (False, True):
        part = [d for d in documents if side == (server_side or len(json.dumps(d, separators=(",", ":"))) > _LARGEST)]
        if part:
            words = ("apply", f"--server-side={side}", "--output=json", "--show-managed-fields", "-f", "-")
            answer = json.loads(cluster.kubectl(*words, stdin=stream(part)))
            applied |= zip(map(title, part), answer.get("items", [answer]), strict=True)
    return applied


def apply_twice(cluster: Cluster, documents: Sequence[Document], *, server_side: bool) -> Iterator[str]:
    """What went wrong."""
    first = apply(cluster, documents, server_side=server_side)
    # The times in managedFields are whole seconds.
    time.sleep(1)
    second = apply(cluster, documents, server_side=server_side)
    for name, sent in {title(d): d for d in documents}.items():
        yield from (f"{name} lost {path}" for path in lost(sent, first[name]))
        before, after = _applied(first[name]), _applied(second[name])
        if before != after:
            yield f"{name} was changed by the second apply"


def _applied(found: Document) -> list[str]:
    """Controllers write between two applies, but only kubectl's own changes move its time in managedFields."""
    entries = found["metadata"].get("managedFields", ())
    return [entry["time"] for entry in entries if entry["manager"].startswith("kubectl")]


def lost(sent: Any, stored: Any, path: str = "") -> Iterator[str]:
    """The paths of values that were sent and are not stored."""
    if path in (".status", ".stringData", ".metadata.namespace"):
        return
    if isinstance(sent, dict):
        for key, value in sent.items():
            yield from lost(value, (stored or {}).get(key), f"{path}.{key}")
    elif isinstance(sent, list):
        for at, value in enumerate(sent):
            yield from lost(value, stored[at] if at < len(stored or ()) else None, f"{path}[{at}]")
    elif sent and stored is None:
        yield path


def inventory(cluster: Cluster) -> set[str]:
    """The keys of all objects in the store, but for events, which expire."""
    keys = cluster.etcdctl("get", "--prefix", "--keys-only", "/").split()
    return {key for key in keys if not key.startswith(("/registry/events/", "/kybern/fences/"))}


def delete(cluster: Cluster, documents: Sequence[Document], before: set[str]) -> Iterator[str]:
    """Delete in the order of the file; yields how the store differs from `before` afterwards."""
    done = cluster.try_kubectl("delete", "--ignore-not-found", "--wait=false", "-f", "-", stdin=stream(documents))
    # Custom objects may have gone with their definition already.
    gone = ("Warning", "no matches for kind", "ensure CRDs")
    yield from (line for line in done.stderr.splitlines() if not any(word in line for word in gone))

    def clean() -> bool:
        keys = inventory(cluster)
        # A StatefulSet's claims outlive it on purpose.
        for each in of_kind(documents, "StatefulSet"):
            for template in each["spec"].get("volumeClaimTemplates", ()):
                stem = f"/{template['metadata']['name']}-{each['metadata']['name']}-"
                for key in (k for k in keys - before if "/persistentvolumeclaims/" in k and stem in k):
                    *_, namespace, name = key.split("/")
                    cluster.try_kubectl("delete", "pvc", name, "--namespace", namespace, "--wait=false")
        return keys == before

    with contextlib.suppress(AssertionError):
        cluster.until(clean, "everything is gone", 90)
    after = inventory(cluster)
    yield from (f"left behind: {key}" for key in sorted(after - before))
    yield from (f"taken along: {key}" for key in sorted(before - after))
