"""`kybern cluster up --reserve`: the resources that a node keeps from pods, as `reserved` in its node.yaml. Pure.

The command line calls `parse`, `up.py` calls `check` before it changes a machine, and `config_files.py` writes the
amounts into each node.yaml.

Reserves are not in the cluster file, because released clients refuse a host entry with an unknown field.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from cli.cluster.fleet.planning.plan import Machine, Refusal, RefusedError
from kybern.api import quantity
from kybern.config.validation import check_reserved
from kybern.errors import UserError

# The largest share of a machine that may be reserved. More is taken for a typo, since the node would evict its pods.
MAX_PERCENT = 80


@dataclass(frozen=True, slots=True)
class Reserve:
    """One `--reserve` option. An empty `machine` means all machines, and an empty `amount` restores the default."""

    machine: str
    resource: str
    amount: str


def parse(option: str) -> Reserve:
    """Read `[NAME:]RESOURCE=AMOUNT`.

    Raises:
        UserError: when it is malformed.
    """
    target, sign, amount = option.partition("=")
    machine, _, resource = target.rpartition(":")
    if not sign:
        raise UserError(f"--reserve {option}: write [NAME:]RESOURCE=AMOUNT, such as memory=512Mi")
    try:
        check_reserved("--reserve", {resource: amount or "0"})
    except ValueError as error:
        raise UserError(str(error)) from error
    if resource == "memory" and 0 < quantity.parse(amount or "0") < 1 << 20:
        raise UserError(f"--reserve {option}: that is less than a MiB", "write the unit as in 512Mi or 1Gi")
    return Reserve(machine, resource, amount)


def amounts_for(name: str, reserves: Sequence[Reserve]) -> dict[str, str]:
    """Return a machine's reserved amounts by resource. An option that names the machine overrides one for all."""
    return {each.resource: each.amount for machine in ("", name) for each in reserves if each.machine == machine}


def check(reserves: Sequence[Reserve], machines: Sequence[Machine]) -> None:
    """Check the options against the machines.

    Raises:
        RefusedError: when an option names no node, or leaves too little for pods.
    """
    nodes = {m.name: m.facts for m in machines if m.joins or "node.yaml" in m.facts.files}
    refusals = [
        Refusal("--reserve", f"{each.machine} is none of the machines that run pods: {', '.join(nodes)}")
        for each in reserves
        if each.machine not in ("", *nodes)
    ]
    for name, facts in nodes.items():
        totals = {"memory": (facts.memory, f"{facts.memory >> 20}Mi"), "cpu": (facts.cpus, str(facts.cpus))}
        for resource, amount in amounts_for(name, reserves).items():
            total, text = totals.get(resource, (0, ""))
            if total and 100 * quantity.parse(amount or "0") > MAX_PERCENT * total:
                problem = f"a reserve of {resource}={amount} leaves too little of its {text} for pods"
                refusals.append(Refusal(name, problem, f"reserve at most {MAX_PERCENT} %"))
    if refusals:
        raise RefusedError(refusals)
