"""Machines that were off for longer than their certificates last."""

from __future__ import annotations

import dataclasses
from datetime import timedelta
from typing import Literal
from unittest.mock import AsyncMock

import pytest

from cli.cluster.fleet.access import masters
from cli.cluster.fleet.planning.facts import Facts, Membership
from cli.cluster.fleet.planning.inventory import Host
from cli.cluster.fleet.planning.plan import Machine
from cli.cluster.fleet.upkeep import expired_certificates
from cli.cluster.host.status_report import ClusterStatus, DaemonRow
from kybern import pki
from kybern.bootstrap import membership
from kybern.bootstrap.cluster_file import ClusterFile, Layout
from kybern.errors import UserError


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    folder = tmp_path_factory.mktemp("etc")
    file = ClusterFile("https://192.0.2.1:6443", {"m1": "192.0.2.1"})
    membership.init(file, "m1", Layout(folder, folder / "data"), pki.utc_now())
    return (folder / "pki/master.crt").read_bytes()


def machine(name, certificate, days):
    role: Literal["master", "node"] = "master" if name.startswith("m") else "node"
    member = Membership("kybern", frozenset(), name, role, "192.0.2.9", {})
    files = {f"{role}.yaml": b"", f"pki/{role}.crt": certificate}
    facts = Facts(name, (), membership=member, files=files)
    return Machine(name, Host(name, role), dataclasses.replace(facts, clock_offset=timedelta(days).total_seconds()))


@pytest.mark.parametrize("has_node", [True, False])
async def test_masters_are_renewed_first_and_then_the_nodes_that_still_belong(certificate, has_node, monkeypatch):
    machines = [machine(name, certificate, days) for name, days in (("n1", 425), ("n2", 300), ("m1", 425))]
    state = ClusterStatus("kybern", [DaemonRow("node", "n1", "", "Down")] if has_node else [])
    monkeypatch.setattr(masters, "until_serving", AsyncMock(return_value=state))
    site = AsyncMock()
    site.m1.ask.return_value = "kybern-bundle:a2V5"
    work = expired_certificates.renew(machines, {each.name: getattr(site, each.name) for each in machines}, print)
    if has_node:
        await work
        assert [call[0] for call in site.method_calls] == ["m1.change", "m1.ask", "n1.change"]
        assert site.n1.change.call_args.args[2] == {"bundle": b"key"}
    else:
        with pytest.raises(UserError, match="no such Node"):
            await work
        assert [call[0] for call in site.method_calls] == ["m1.change"]


def test_a_certificate_from_a_clock_that_was_ahead_is_renewed_too(certificate):
    assert [
        each.name
        for each in expired_certificates.overdue([machine("n1", certificate, -1), machine("n2", certificate, 1)])
    ] == ["n1"]
