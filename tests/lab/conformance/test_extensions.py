"""Webhooks that run in a pod, behind a Service."""

from __future__ import annotations

import base64
import itertools
from functools import partial
from typing import Any

from kybern import pki
from kybern.document import Document
from tests.lab.conformance.spaces import MERGE, Space, holds
from tests.lab.conformance.specs import listening, python_pod, with_volume


def _webhook(space: Space, path: str) -> Document:
    """Start the server, and return the `clientConfig` that reaches it."""
    ca = pki.new_ca("webhook", pki.utc_now())
    own = pki.issue(ca, pki.Identity("hook"), pki.utc_now(), hosts=[f"hook.{space.name}.svc"], server=True)
    space.create("Secret", "hook", stringData={"credentials.pem": (own.key_pem + own.cert_pem).decode()})
    space.create("Service", "hook", spec={"selector": {"app": "hook"}, "ports": [{"port": 443, "targetPort": 8443}]})
    space.start(
        "hook", with_volume(python_pod("webhook", readinessProbe=listening(8443)), secret={"secretName": "hook"})
    )
    space.wait("Endpoints", "hook", lambda found: found["subsets"][0]["addresses"])
    service = {"namespace": space.name, "name": "hook", "path": path}
    return {"service": service, "caBundle": base64.b64encode(ca.cert_pem).decode()}


def test_a_match_condition_keeps_one_object_from_a_webhook(space: Space) -> None:
    hook = {
        "name": "a.example.com",
        "clientConfig": _webhook(space, "/mutate"),
        "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": space.name}},
        "matchConditions": [{"name": "skip", "expression": "object.metadata.name != 'skip-me'"}],
        "sideEffects": "None",
        "admissionReviewVersions": ["v1"],
    }
    space.create("MutatingWebhookConfiguration", space.name, webhooks=[hook])
    names = (f"a{number}" for number in itertools.count())
    space.until(lambda: space.create("ConfigMap", next(names), data={"a": "b"})["data"]["mutated"], "it is called")
    assert space.create("ConfigMap", "skip-me", data={"a": "b"})["data"] == {"a": "b"}
    space.delete("MutatingWebhookConfiguration", space.name)


def test_each_version_of_a_custom_resource_is_selected_by_its_own_fields(space: Space) -> None:
    def version(name: str, *fields: str) -> Document:
        schema = {"openAPIV3Schema": {"type": "object", "properties": {field: {"type": "string"} for field in fields}}}
        selectable = [{"jsonPath": f".{field}"} for field in fields]
        return {"name": name, "served": True, "storage": name == "v1", "schema": schema, "selectableFields": selectable}

    group = f"{space.name}.example.com"
    webhook = {"clientConfig": _webhook(space, "/convert"), "conversionReviewVersions": ["v1"]}
    spec = {
        "group": group,
        "scope": "Namespaced",
        "names": {"plural": "sites", "kind": "Site"},
        "versions": [version("v1", "address"), version("v2", "host", "port")],
        "conversion": {"strategy": "Webhook", "webhook": webhook},
    }
    space.create("CustomResourceDefinition", f"sites.{group}", spec=spec)
    space.wait("CustomResourceDefinition", f"sites.{group}", lambda found: holds(found, "Established"))
    v1, v2 = (f"/apis/{group}/{name}/namespaces/{space.name}/sites" for name in ("v1", "v2"))
    start = space.until(lambda: space.get(v2), "it is served")["metadata"]["resourceVersion"]
    for name, host, port in (("a", "one", "80"), ("b", "one", "8080"), ("c", "two", "80")):
        site = {"apiVersion": f"{group}/v2", "kind": "Site", "metadata": {"name": name}, "host": host, "port": port}
        space.post(v2, site)

    def names(items: Any) -> str:
        return "".join(item["metadata"]["name"] for item in items)

    def twice(expected: str, events: list[Document]) -> bool:
        return len(events) >= 2 * len(expected)

    selections = ((v2, "host=one", "ab"), (v2, "host=one,port=80", "a"), (v1, "address=one:8080", "b"))
    for path, selector, expected in selections:
        assert names(space.items(path, fieldSelector=selector)) == expected
    space.delete(v2, fieldSelector="host=one,port=80")
    space.patch(v2, "b", {"host": "two"}, media_type=MERGE)
    assert names(space.items(v1)) == "bc"
    for path, selector, expected in selections:
        events = space.events_since(path, start, partial(twice, expected), fieldSelector=selector)
        assert [event["type"] for event in events] == ["ADDED"] * len(expected) + ["DELETED"] * len(expected)
        assert names(event["object"] for event in events) == expected * 2
    space.delete("CustomResourceDefinition", f"sites.{group}")
    space.gone("CustomResourceDefinition", f"sites.{group}")
