"""Extends the NetworkPolicies that were made by hand to a service's new name. Reads the namespace's policies.

A policy names a service by its label, so it would no longer hold after a rename. It gets a copy for the new name,
because an edit would be undone when its owner applies the original again, and a rollback needs the old name.
"""

from __future__ import annotations

import copy
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from cli.compose import naming
from cli.compose.cluster.objects import POLICY, ProjectClient, format_name, name_of, selected_by
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.notes import Note, Weight
from cli.compose.observe.added_by_hand import is_balancer, shares_a_port
from cli.compose.ownership import Document, is_applied
from cli.shared.reachability.ways import Namespace
from kybern.api.records.compose.isolation import project_of
from kybern.formatting import kubectl

_POD_NAME = "statefulset.kubernetes.io/pod-name"


async def plan(
    client: ProjectClient, converted: ConvertedProject, state: State, renamed: Mapping[str, str]
) -> tuple[list[Document], list[Note]]:
    """Return the copies to create, and the notes. Raises StatusError."""
    new_names = successors(converted, state, renamed)
    return copies(await client.all(POLICY), new_names) if new_names else ([], [])


def successors(converted: ConvertedProject, state: State, renamed: Mapping[str, str]) -> dict[str, str]:
    """Return for each service that has left the file the new one with its name by `--rename`, its data or its port."""
    running = {name_of(each)[1] for each in state.workloads}
    new = {name_of(each.document)[1]: each.document for each in converted.workloads}
    new = {name: each for name, each in new.items() if name not in running}
    before = Namespace([*state.last_workloads, *state.workloads])
    pairs = [
        (selected_by(old) or "", selected_by(each) or "")
        for old in filter(is_balancer, (*state.last_manifests.values(), *state.owned.values()))
        for each in filter(is_balancer, converted.shared)
        if shares_a_port(old, each)
    ]
    pairs += ((old, name) for name, each in new.items() for old in before.predecessors_of(each, {}))
    return {old: name for old, name in (*pairs, *renamed.items()) if name in new and old not in converted.services}


def copies(policies: Sequence[Document], new_names: Mapping[str, str]) -> tuple[list[Document], list[Note]]:
    """Return a copy of each hand-made policy that names an old name, unless it exists, and the notes. Pure."""
    result, notes = list[Document](), []
    for policy in (each for each in policies if not is_applied(each, project_of(each))):
        name, namespace, spec = name_of(policy), policy["metadata"]["namespace"], copy.deepcopy(policy["spec"])
        for selector in _selectors(spec):
            labels = selector.get("matchLabels", {})
            labels |= {key: _renamed(key, value, new_names) for key, value in labels.items()}
            for term in selector.get("matchExpressions", ()):
                added = {_renamed(term["key"], each, new_names) for each in term.get("values", ())}
                if (added := added.difference(term.get("values", ()))) and term["operator"] == "In":
                    term["values"] += sorted(added)
                elif added:
                    # A copy can only admit more, so it cannot make up for an exception that no longer matches.
                    command = kubectl(namespace, "edit", format_name(name))
                    text = (
                        f"it was made by hand, and its `NotIn` lacks {', '.join(sorted(added))}. Add that: `{command}`"
                    )
                    notes.append(Note("", format_name(name), text, Weight.BLOCKS))
        if all(spec != each["spec"] for each in (*policies, *result)):
            taken = {name_of(each)[1] for each in (*policies, *result)}
            stem = naming.label("-".join((name[1], *sorted(new_names.values()))))
            free = next(each for each in (stem, *(f"{stem}-{n + 2}" for n in range(len(taken)))) if each not in taken)
            metadata = {"name": free, "namespace": namespace}
            result.append({"apiVersion": policy["apiVersion"], "kind": POLICY, "metadata": metadata, "spec": spec})
            text = (
                f"it was made by hand for the old name, and {format_name((POLICY, free))} does the same for the new one"
            )
            notes.append(Note("", format_name(name), text, Weight.DATA))
    return result, notes


def _selectors(spec: Document) -> Iterator[dict[str, Any]]:
    """Yield a policy's selectors for the pods of its own namespace."""
    yield spec.get("podSelector", {})
    for rules, side in (("ingress", "from"), ("egress", "to")):
        peers = (peer for rule in spec.get(rules, ()) for peer in rule.get(side, ()))
        yield from (peer.get("podSelector", {}) for peer in peers if "namespaceSelector" not in peer)


def _renamed(key: str, value: str, new_names: Mapping[str, str]) -> str:
    if key == _POD_NAME and (service := value.rpartition("-")[0]) in new_names:
        return new_names[service] + value.removeprefix(service)
    return new_names.get(value, value) if key in (naming.SERVICE, naming.ONE_OFF) else value
