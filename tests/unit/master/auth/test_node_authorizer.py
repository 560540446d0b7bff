"""What the node authorizer allows, and what it leaves to RBAC."""

from __future__ import annotations

import pytest

from kybern.document import Document
from master.auth.attributes import AccessRequest
from master.auth.node_authorizer import references_of
from tests.unit.master.lookups import KINDS, NODE, lookup_of, stored

CLAIM = {"name": "v", "persistentVolumeClaim": {"claimName": "mine"}}
OBJECTS = (
    stored(KINDS["pods"], "mine", spec={"nodeName": "n1", "serviceAccountName": "mine", "volumes": [CLAIM]}),
    stored(KINDS["pods"], "other", spec={"nodeName": "n2", "serviceAccountName": "other"}),
    stored(KINDS["persistentvolumes"], "mine", spec={"claimRef": {"namespace": "default", "name": "mine"}}),
    stored(KINDS["persistentvolumes"], "other", spec={"claimRef": {"namespace": "default", "name": "other"}}),
    stored(KINDS["volumeattachments"], "mine", spec={"nodeName": "n1"}),
    stored(KINDS["volumeattachments"], "other", spec={"nodeName": "n2"}),
    stored(KINDS["podcertificaterequests"], "mine", spec={"nodeName": "n1"}),
    stored(KINDS["podcertificaterequests"], "other", spec={"nodeName": "n2"}),
)
# Verb, resource and name; `@NODE` is a field selector on spec.nodeName.
ALLOWED = (
    "get csinodes n1", "delete csinodes n1", "create pods/eviction mine", "get persistentvolumes mine",
    "get volumeattachments mine", "list volumeattachments @n1", "watch persistentvolumes @n1",
    "get podcertificaterequests mine", "patch persistentvolumeclaims/status mine", "get serviceaccounts mine",
)  # fmt: skip
DENIED = (
    "get csinodes n2", "list csinodes n1", "update csinodes/status n1", "delete nodes n1", "get nodes/proxy n1",
    "create pods/eviction other", "create pods/exec mine", "update pods mine", "get persistentvolumes other",
    "get persistentvolumes missing", "patch persistentvolumes mine", "delete persistentvolumes mine",
    "get persistentvolumes/status mine", "get volumeattachments other", "get volumeattachments missing",
    "patch volumeattachments mine", "list volumeattachments @n2", "get podcertificaterequests other",
    "delete persistentvolumeclaims mine", "patch persistentvolumeclaims/status other", "list serviceaccounts mine",
    "list secrets @n1", "get configmaps other", "get deployments mine",
)  # fmt: skip


async def test_node_authorizer_allows_only_what_is_related_to_the_node() -> None:
    allowed = []
    async with lookup_of(*OBJECTS) as (_, authorizer):
        for request in (*ALLOWED, *DENIED):
            verb, path, subject = request.split()
            plural, _slash, subresource = path.partition("/")
            name, _at, node = subject.partition("@")
            namespace = "default" if KINDS[plural].namespaced else ""
            access = AccessRequest(NODE, verb, KINDS[plural], namespace, name, subresource, selected_node=node)
            if (await authorizer.decide(access)).allowed:
                allowed.append(request)
    assert allowed == list(ALLOWED)


@pytest.mark.parametrize(
    ("volume", "expected"),
    [
        ({"secret": {"secretName": "x"}}, ("secrets", "x")),
        ({"azureFile": {"secretName": "x"}}, ("secrets", "x")),
        ({"csi": {"nodePublishSecretRef": {"name": "x"}}}, ("secrets", "x")),
        ({"configMap": {"name": "x"}}, ("configmaps", "x")),
        ({"projected": {"sources": [{"secret": {"name": "x"}}]}}, ("secrets", "x")),
        ({"ephemeral": {}}, ("persistentvolumeclaims", "p-v")),
    ],
)
def test_objects_that_a_volume_refers_to(volume: Document, expected: tuple[str, str]) -> None:
    assert list(references_of("p", {"volumes": [{"name": "v", **volume}]})) == [expected]
