"""Legacy (0.6.0): its `compose up` makes no default policies, and deletes them as orphans. Writes NetworkPolicies.

Otherwise one deploy from a computer that is not upgraded yet would open the project to every pod. Runs on every master.
"""

from __future__ import annotations

import asyncio
import logging

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.apps import DAEMON_SETS, DEPLOYMENTS, STATEFUL_SETS
from kybern.api.kinds.batch import JOBS
from kybern.api.records.compose import isolation
from kybern.api.records.compose.docker_network import field_manager, is_default_policy
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.client.interface import Client
from kybern.document import Document
from master.migrations import compose_isolation
from master.storage.entry import Entry
from master.storage.lookup import Lookup

log = logging.getLogger(__name__)

# Seconds in which the command can delete the Service or workload that a policy was for.
DELAY = 1.0


async def keep_policies(client: Client, lookup: Lookup) -> None:
    """Write the default policies that projects lack after a new workload or a deletion, until cancelled."""
    namespaces, is_due = set[str](), asyncio.Event()

    def note_workload(old: Entry | None, new: Entry | None) -> None:
        if old is None and new is not None and LABEL_COMPOSE_PROJECT in new.labels:
            namespaces.add(new.namespace)
            is_due.set()

    def note_policy(old: Entry | None, new: Entry | None) -> None:
        if old is not None and new is None and is_default_policy(old.document()["spec"].get("podSelector") or {}):
            namespaces.add(old.namespace)
            is_due.set()

    lookup.follow(resources.NETWORK_POLICIES, note_policy)
    for resource in (DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, JOBS):
        lookup.follow(resource, note_workload)
    while True:
        await is_due.wait()
        await asyncio.sleep(DELAY)
        is_due.clear()
        for namespace in [namespaces.pop() for _ in range(len(namespaces))]:
            try:
                await compose_isolation.add_lacking(client, namespace, _counts)
            except StatusError as error:
                log.info("the Compose projects in %s do not get their default policies: %s", namespace, error)
                # A refusal would last, as in a namespace that is being deleted.
                if error.code >= 500:
                    namespaces.add(namespace)
                    is_due.set()


def _counts(document: Document) -> bool:
    """What `down` leaves behind, such as a user's copy of a workload, must not bring the policies back."""
    metadata = document["metadata"]
    managers = {entry.get("manager") for entry in metadata.get("managedFields") or ()}
    is_deployed = field_manager(isolation.project_of(document)) in managers and "deletionTimestamp" not in metadata
    return is_deployed or document["kind"] not in isolation.WORKLOADS
