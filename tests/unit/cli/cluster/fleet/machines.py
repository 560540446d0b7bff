"""Machines as `kybern cluster up` finds them, and its plan for them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from cli.cluster.fleet.planning import plan
from cli.cluster.fleet.planning.facts import Facts, Membership
from cli.cluster.fleet.planning.inventory import Inventory, with_hosts
from cli.cluster.fleet.planning.plan import RefusedError

VERSION = "0.6.0+gabc"
MASTERS = {"m1": "10.0.0.1", "m2": "10.0.0.2", "m3": "10.0.0.3"}


def bare(number: int, **facts) -> Facts:
    """It has a public and a private address."""
    public = f"203.0.113.{number}"
    own = Facts(f"m{number}.example.org", (public, f"10.0.0.{number}"), f"id{number}", f"boot{number}")
    return replace(own, **{"dialed": public, "arrives_at": public, **facts})


def member(number: int, version: str = VERSION, **changes) -> Facts:
    role = "master" if number <= 3 else "node"
    own = Membership(
        "kybern", frozenset({"ca"}), f"m{number}", role, f"10.0.0.{number}", MASTERS, "https://10.0.0.1:6443"
    )
    return bare(number, version=version, membership=replace(own, **changes), listening=frozenset({6443, 10250}))


def planned(
    *facts: Facts, works=lambda dial: True, masters: int = 0, wanted: Inventory | None = None, stored=None
) -> plan.Plan:
    wanted = wanted or Inventory()
    if not wanted.hosts:
        wanted = with_hosts(wanted, [f"root@h{number}" for number in range(1, len(facts) + 1)])
    machines = plan.describe(wanted, dict(zip(wanted.hosts, facts, strict=True)), VERSION, masters)
    own = {machine.name: machine.facts.addresses for machine in machines}
    reach = {
        dial: next((a for a in own[dial.caller] if a[:3] == dial.address[:3]), own[dial.caller][0])
        for dial in plan.survey(wanted, machines).dials
        if works(dial)
    }
    return plan.plan(wanted, machines, reach, VERSION, stored)


def refusals(*facts: Facts, **options) -> list[tuple[str, str]]:
    with pytest.raises(RefusedError) as refused:
        planned(*facts, **options)
    return [(refusal.host, refusal.problem) for refusal in refused.value.refusals]
