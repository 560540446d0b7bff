"""Stores the cluster file's description of the nodes, and gives the existing Nodes their labels and taints.

It runs on a master, for the call `describe-nodes` of `kybern cluster up`. `kybern.api.records.nodes.descriptions` has
the rules.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

import msgspec

from cli.shared.retrying import is_transient, retried
from kybern.api.errors import StatusError
from kybern.api.records.nodes import descriptions
from kybern.api.records.nodes.descriptions import KEY, NAME, NAMESPACE, Description
from kybern.api.resources import CONFIG_MAPS, NODES
from kybern.client.objects import ObjectsClient
from kybern.document import Document
from kybern.errors import UserError


async def stored(api: ObjectsClient) -> Description:
    """Return the description that the cluster has. Raises StatusError and UserError."""
    try:
        return descriptions.stored_in(await api.find(CONFIG_MAPS, NAME, NAMESPACE))
    except ValueError as error:
        raise UserError(str(error)) from error


async def apply(api: ObjectsClient, description: Description, *, dry_run: bool) -> list[tuple[str, str]]:
    """Put a description in force, and return each change of a Node as its name and a phrase.

    Raises:
        UserError: naming the Nodes whose change the API refuses. The others are changed all the same.
        StatusError: when the description cannot be stored.
    """
    # It is stored first, so that a Node which registers meanwhile is not missed.
    if not dry_run:
        await retried(partial(_store, api, description), when=_may_pass)
    changes, refusals = list[tuple[str, str]](), []
    for node in await retried(partial(api.documents, NODES)):
        name = node["metadata"]["name"]
        if (after := descriptions.described(node, description.of(name))) == {"spec": {}, **node}:
            continue
        changes += ((name, phrase) for phrase in _phrases(node, after))
        try:
            if not dry_run:
                await retried(partial(_patch, api, name, description), when=_may_pass)
        except StatusError as error:
            refusals.append(f"the labels and taints of {name} cannot be changed: {error.message}")
    if refusals:
        raise UserError("; ".join(refusals))
    return changes


def _may_pass(error: StatusError) -> bool:
    return is_transient(error) or error.code == 409


async def _store(api: ObjectsClient, description: Description) -> None:
    data = {KEY: msgspec.json.encode(description).decode()}
    if (present := await api.find(CONFIG_MAPS, NAME, NAMESPACE)) is None:
        await api.create(CONFIG_MAPS, {"metadata": {"name": NAME}, "data": data}, NAMESPACE)
    elif present.get("data") != data:
        await api.patch(CONFIG_MAPS, NAME, {"data": data}, NAMESPACE)


async def _patch(api: ObjectsClient, name: str, description: Description) -> None:
    """Read a Node anew and change it. A patch replaces all taints, so it holds only for the version that was read."""
    if (node := await api.find(NODES, name)) is None:
        return
    before, after = node["metadata"], descriptions.described(node, description.of(name))
    metadata = {
        field: dict.fromkeys(before.get(field, ())) | after["metadata"].get(field, {})
        for field in ("labels", "annotations")
    }
    version, spec = {"resourceVersion": before["resourceVersion"]}, {"taints": after["spec"].get("taints")}
    await api.patch(NODES, name, {"metadata": metadata | version, "spec": spec})


def _phrases(before: Document, after: Document) -> Iterator[str]:
    """Yield the differences between two versions of a Node, such as "adding the label disk=ssd"."""
    old, new = map(_entries, (before, after))
    yield from (f"removing the {entry}" for entry in old if entry not in new)
    yield from (f"adding the {entry}" for entry in new if entry not in old)


def _entries(node: Document) -> list[str]:
    return [
        *(f"label {key}={value}" for key, value in (node["metadata"].get("labels") or {}).items()),
        *(f"taint {descriptions.text_of(taint)}" for taint in (node.get("spec") or {}).get("taints") or ()),
    ]
