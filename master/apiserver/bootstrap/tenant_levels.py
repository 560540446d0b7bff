"""Labels the namespaces that have tenants and no Pod Security level with `baseline`. Runs on every master.

Admission applies that level without the label. The label shows it to users, and to the nodes.
"""

from __future__ import annotations

import asyncio
import logging

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.helpers.pods.pod_security import ENFORCE, FOR_TENANTS
from kybern.api.kinds import rbac
from kybern.client.interface import Client
from master.admission.plugins.pod_security import lacks_level
from master.auth.rbac import RbacAuthorizer
from master.storage.lookup import Lookup

log = logging.getLogger(__name__)

# Seconds between two passes, so that a burst of changes costs few, and before a failed write is repeated.
_INTERVAL = 0.5
_RETRY_INTERVAL = 5.0


async def label_namespaces(client: Client, lookup: Lookup, roles: RbacAuthorizer) -> None:
    """Write the missing labels until cancelled."""
    changed = asyncio.Event()
    # The caches are filled already, so no listener hears of the namespaces from before an upgrade or a restore.
    changed.set()
    for resource in (resources.NAMESPACES, rbac.ROLE_BINDINGS, rbac.ROLES, rbac.CLUSTER_ROLES):
        lookup.follow(resource, lambda old, new: changed.set())
    while True:
        await changed.wait()
        changed.clear()
        pause = _INTERVAL
        for namespace in [each for each in lookup.all(resources.NAMESPACES) if lacks_level(each, roles)]:
            # The version keeps this from replacing a level that an administrator has just chosen.
            metadata = {"resourceVersion": str(namespace.revision), "labels": {ENFORCE: FOR_TENANTS}}
            try:
                await client.patch(resources.NAMESPACES, namespace.name, {"metadata": metadata})
                log.info("namespace %s has tenants, and gets the Pod Security level %s", namespace.name, FOR_TENANTS)
            except StatusError as error:
                log.info("namespace %s does not get its Pod Security level yet: %s", namespace.name, error)
                pause = _RETRY_INTERVAL
                changed.set()
        await asyncio.sleep(pause)
