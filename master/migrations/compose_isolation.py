"""Stored (0.6.0): gives its Compose projects the default policies that keep them apart. Writes NetworkPolicies."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import partial

import msgspec

from kybern.api import resources
from kybern.api.kinds.apps import DAEMON_SETS, DEPLOYMENTS, STATEFUL_SETS
from kybern.api.kinds.batch import JOBS
from kybern.api.records.compose import isolation
from kybern.api.records.compose.docker_network import field_manager
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.client.interface import Client, PatchType, WriteOptions
from kybern.document import Document
from master.migrations.writes import attempt_all

_KINDS = (DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, JOBS, resources.SERVICES, resources.NETWORK_POLICIES)


async def migrate(client: Client) -> None:
    """Apply each policy as its project's `up` would, so that the next `up` finds nothing to change."""
    await add_lacking(client, "", lambda _: True)


async def add_lacking(client: Client, namespace: str, counts: Callable[[Document], bool]) -> None:
    """Do that for the objects that count in one namespace, or with "" in all. Raises StatusError."""
    by_namespace = defaultdict[str, list[Document]](list)
    for resource in _KINDS:
        # A user's own policy may have the name that ours would get.
        labels = "" if resource is resources.NETWORK_POLICIES else LABEL_COMPOSE_PROJECT
        for document in map(msgspec.json.decode, (await client.list(resource, namespace, labels=labels)).items):
            by_namespace[document["metadata"]["namespace"]].append(document | {"kind": resource.kind})
    counted = (list(filter(counts, objects)) for objects in by_namespace.values())
    policies = (policy for objects in counted for policy in isolation.lacking(objects))
    await attempt_all(partial(_apply, client, policy) for policy in policies)


async def _apply(client: Client, policy: Document) -> None:
    name, namespace = policy["metadata"]["name"], policy["metadata"]["namespace"]
    options = WriteOptions(field_manager=field_manager(isolation.project_of(policy)))
    await client.patch(resources.NETWORK_POLICIES, name, policy, namespace, type=PatchType.APPLY, options=options)
