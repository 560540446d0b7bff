"""Kubernetes' published advisories about nodes, and about what the API does for pods and nodes."""

from __future__ import annotations

from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.rbac import ROLE_BINDINGS
from kybern.api.types.pods import MIRROR
from master.admission.plugins.mountable_secrets import ANNOTATION
from master.auth.users import APISERVER
from master.interface import Target, User
from tests.integration.apiserver.api import N1, Api, at, forbidden, node, pod, service

BASELINE = {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}}


@pytest.mark.parametrize("address", ["127.0.0.1", "::ffff:127.0.0.1", "localhost"])
async def test_cve_2022_3294_and_cve_2020_8562_a_node_cannot_lead_the_proxy_to_the_master(
    api: Api, address: str
) -> None:
    await api.as_user(N1).create(resources.NODES, node("n1") | at(address))
    with pytest.raises(StatusError, match="not allowed for proxying"):
        await api.handlers.reach(api.user, Target(resources.NODES, "", "n1:8080", "proxy"), verb="get")


@pytest.mark.parametrize("address", ["127.0.0.1", "::1", "::ffff:127.0.0.1", "169.254.0.1", "fe80::1", "0.0.0.0"])
async def test_cve_2021_25737_an_endpoint_slice_holds_no_address_of_the_host_itself(api: Api, address: str) -> None:
    family = "IPv6" if ":" in address else "IPv4"
    endpoints = {"metadata": {"name": "e"}, "addressType": family, "endpoints": [{"addresses": [address]}]}
    with pytest.raises(StatusError, match=r"endpoints\[0\].addresses\[0\]"):
        await api.create(resources.ENDPOINT_SLICES, endpoints)


async def test_cve_2021_25740_a_tenant_neither_writes_endpoints_nor_is_proxied_to_foreign_ones(api: Api) -> None:
    await api.bootstrap()
    edit = {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "system:aggregate-to-edit"}
    binding = {"metadata": {"name": "b"}, "roleRef": edit, "subjects": [{"kind": "User", "name": "tenant"}]}
    await api.create(ROLE_BINDINGS, binding)
    await api.server.cacher.fresh()
    tenant = api.as_user(User("tenant", ()))
    await tenant.create(resources.SERVICES, service("db"))
    subset = {"addresses": [{"ip": "192.0.2.7"}], "ports": [{"port": 80}]}
    endpoints = {"metadata": {"name": "db"}, "subsets": [subset]}
    await forbidden(tenant.create(resources.ENDPOINTS, endpoints))
    await forbidden(tenant.create(resources.ENDPOINT_SLICES, {"metadata": {"name": "db"}, "addressType": "IPv4"}))
    await api.create(resources.ENDPOINTS, endpoints)
    target = Target(resources.SERVICES, "default", "db", "proxy")
    assert (await api.handlers.reach(tenant.user, target, verb="get")).host == "192.0.2.7"
    await api.patch(resources.NAMESPACES, "default", BASELINE)
    await api.server.cacher.fresh()
    with pytest.raises(StatusError, match="only pods are proxied to"):
        await api.handlers.reach(tenant.user, target, verb="get")
    # A webhook may be there.
    assert (await api.handlers.reach(APISERVER, target, verb="get")).host == "192.0.2.7"
    await api.delete(resources.ENDPOINTS, "db")
    by_hand = {
        "metadata": {"name": "by-hand", "labels": {"kubernetes.io/service-name": "db"}}, "addressType": "IPv4",
        "endpoints": [{"addresses": ["192.0.2.8"]}], "ports": [{"port": 80}],
    }  # fmt: skip
    await api.create(resources.ENDPOINT_SLICES, by_hand)
    await api.server.cacher.fresh()
    with pytest.raises(StatusError, match="only pods are proxied to"):
        await api.handlers.reach(tenant.user, target, verb="get")
    assert (await api.handlers.reach(APISERVER, target, verb="get")).host == "192.0.2.8"


async def test_a_forged_pod_address_does_not_steer_the_proxy(api: Api) -> None:
    await api.create(resources.NODES, node("n1") | at("192.0.2.1"))
    await api.create(resources.PODS, pod("a", nodeName="n1"))
    await api.patch(resources.PODS, "a", {"status": {"podIP": "192.0.2.7"}}, sub="status")
    backend = await api.handlers.reach(api.user, Target(resources.PODS, "default", "a:80", "proxy"), verb="get")
    assert (backend.host, backend.pod, backend.location and backend.location.node) == ("", "a", "n1")


async def test_cve_2025_5187_a_node_cannot_have_itself_collected_or_drop_its_taints(api: Api) -> None:
    await api.create(resources.NODES, node("n1", taints=[{"key": "k", "effect": "NoSchedule"}]))
    n1, owner = api.as_user(N1), {"apiVersion": "v1", "kind": "Namespace", "name": "none", "uid": "1"}
    for subresource in ("", "status"):
        await forbidden(n1.patch(resources.NODES, "n1", {"metadata": {"ownerReferences": [owner]}}, sub=subresource))
    await forbidden(n1.patch(resources.NODES, "n1", {"spec": {"taints": None}}), "taints")
    await forbidden(n1.delete(resources.NODES, "n1"))


async def test_cve_2025_4563_a_mirror_pod_gets_no_resource_claim(api: Api) -> None:
    uid = (await api.create(resources.NODES, node("n1")))["metadata"]["uid"]
    owner = {"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": uid, "controller": True}
    mirror = pod("a", nodeName="n1")
    mirror["metadata"] |= {"annotations": {MIRROR: "0" * 32}, "ownerReferences": [owner]}
    claims = [{"name": "c", "resourceClaimName": "theirs"}]
    n1 = api.as_user(N1)
    await forbidden(n1.create(resources.PODS, mirror | {"spec": mirror["spec"] | {"resourceClaims": claims}}), "claims")
    created = await n1.create(resources.PODS, mirror | {"status": {"resourceClaimStatuses": claims}})
    assert "resourceClaimStatuses" not in created["status"]


@pytest.mark.parametrize(
    "reference",
    [
        {"envFrom": [{"secretRef": {"name": "other"}}]},
        {"env": [{"name": "A", "valueFrom": {"secretKeyRef": {"name": "other", "key": "k"}}}]},
    ],
)
@pytest.mark.parametrize("field", ["containers", "initContainers", "ephemeralContainers"])
async def test_cve_2023_2728_and_cve_2024_3177_mountable_secrets_hold_in_every_container(
    api: Api, field: str, reference: dict[str, Any]
) -> None:
    account = {"metadata": {"name": "limited", "annotations": {ANNOTATION: "true"}}, "secrets": [{"name": "own"}]}
    await api.create(resources.SERVICE_ACCOUNTS, account)
    volumes = [{"name": "v", "secret": {"secretName": "own"}}]
    await api.create(resources.PODS, pod("a", serviceAccountName="limited", volumes=volumes))
    added = {field: [{"name": "added", "image": "busybox", **reference}]}
    if field == "ephemeralContainers":
        write = api.patch(resources.PODS, "a", {"spec": added}, sub="ephemeralcontainers")
    else:
        await api.create(resources.PODS, pod("unlimited", **added))
        write = api.create(resources.PODS, pod("b", serviceAccountName="limited", **added))
    await forbidden(write, 'Secret "other" is not allowed')
    pulling = pod("c", serviceAccountName="limited", imagePullSecrets=[{"name": "own"}])
    await forbidden(api.create(resources.PODS, pulling), "imagePullSecrets")
