"""Validation of addresses, ranges and sizes in Services, endpoints and NetworkPolicies."""

from __future__ import annotations

import copy
from typing import Any

import pytest

from kybern.api import resources
from kybern.api.defaults.network import carry_over
from kybern.api.syntax import names
from kybern.api.validation import validate, validate_status
from kybern.api.validation.networking.ingresses_policies import MAX_POLICY_ENTRIES

META = {"name": "web", "namespace": "shop", "resourceVersion": "1"}


def service(**spec: Any) -> dict[str, Any]:
    base = {"ports": [{"port": 80, "protocol": "TCP"}], "sessionAffinity": "None", "externalTrafficPolicy": "Cluster"}
    return {"metadata": dict(META), "spec": {"type": "NodePort", **base, **spec}}


def policy(cidr: str, *excluded: str) -> dict[str, Any]:
    peer = {"ipBlock": {"cidr": cidr, "except": list(excluded)}}
    return {"metadata": dict(META), "spec": {"podSelector": {}, "ingress": [{"from": [peer]}]}}


@pytest.mark.parametrize(
    "text", ["fd00::%x/64", "fd00::%x }\nflush ruleset/64", "10.0.0.0/255.0.0.0", "10.0.0.0/0.0.0.255", "010.0.0.0/8"]
)
def test_cidr_refuses_zones_netmasks_and_leading_zeros(text):
    assert names.cidr(text)


@pytest.mark.parametrize(
    "address", ["127.0.0.1", "0.0.0.0", "169.254.169.254", "224.0.0.1", "::1", "fe80::1", "ff02::1", "::ffff:127.0.0.1"]
)
def test_host_local_addresses_are_neither_external_ips_nor_endpoints(address):
    causes = validate(resources.SERVICES, service(externalIPs=["203.0.113.1", address]), None)
    assert [cause.field for cause in causes] == ["spec.externalIPs[1]"]
    endpoints = {"metadata": META, "subsets": [{"addresses": [{"ip": address}]}]}
    assert [cause.field for cause in validate(resources.ENDPOINTS, endpoints, None)] == ["subsets[0].addresses[0].ip"]


def test_external_ips_can_be_removed_by_a_patch_that_keeps_the_defaulted_traffic_policy():
    old, new = service(type="ClusterIP", externalIPs=["203.0.113.1"]), service(type="ClusterIP")
    carry_over(new, old)
    assert validate(resources.SERVICES, new, old) == []


def test_a_cluster_ip_has_one_spelling():
    document = service(clusterIP="FD00:10:96::0A", clusterIPs=["FD00:10:96::0A"])
    (cause,) = validate(resources.SERVICES, document, None)
    assert 'canonical form ("fd00:10:96::a")' in cause.message


def test_load_balancer_status_holds_addresses():
    old = service(type="LoadBalancer")
    new = {**old, "status": {"loadBalancer": {"ingress": [{"ip": "fd00::1%x"}, {"hostname": "10.0.0.1"}]}}}
    fields = [cause.field for cause in validate_status(resources.SERVICES, new, old)]
    assert fields == ["status.loadBalancer.ingress[0].ip", "status.loadBalancer.ingress[1].hostname"]


def test_policy_size_limit():
    holes = [f"10.{n >> 8}.{n & 255}.0/24" for n in range(MAX_POLICY_ENTRIES)]
    assert validate(resources.NETWORK_POLICIES, policy("0.0.0.0/0", *holes[2:]), None) == []
    (cause,) = validate(resources.NETWORK_POLICIES, policy("0.0.0.0/0", *holes), None)
    assert "at most 10000" in cause.message


def test_validation_ratchets_for_objects_stored_before_a_rule():
    stored = policy("fd00::%x/64")
    labelled = copy.deepcopy(stored)
    labelled["metadata"]["labels"] = {"team": "a"}
    assert validate(resources.NETWORK_POLICIES, labelled, stored) == []
    assert validate(resources.NETWORK_POLICIES, policy("fd00::%y/64"), stored)
    assert validate(resources.NETWORK_POLICIES, stored, None)
