"""Finds the workloads that name an image, in the watch cache."""

from __future__ import annotations

import asyncio
import contextlib
import re
from dataclasses import dataclass

from kybern.api.kinds import apps, batch
from kybern.api.kinds.core.workloads import REPLICATION_CONTROLLERS
from kybern.api.resources import PODS, SECRETS
from kybern.api.types.base import Object, decode
from kybern.findings import Ref
from kybern.images import references
from kybern.images.manifests import PREVIOUS_IMAGE
from kybern.images.references import Reference
from master.storage.lookup import Lookup

# Old ReplicaSets and ControllerRevisions count, so that `kubectl rollout undo` works.
WORKLOADS = (
    apps.DEPLOYMENTS, apps.STATEFUL_SETS, apps.DAEMON_SETS, batch.CRON_JOBS, batch.JOBS,
    apps.REPLICA_SETS, REPLICATION_CONTROLLERS, apps.CONTROLLER_REVISIONS, PODS,
)  # fmt: skip
# Of containers, of volumes of the type `image`, and of a Compose project's last deploys. Quotes within a string are
# escaped, so manifests in annotations do not match.
_IMAGE = re.compile(rb'"(?:image|reference|%s[0-9]{1,3})": ?"([^"\\]{1,1024})"' % re.escape(PREVIOUS_IMAGE).encode())
_BATCH = 500
# How the names begin of the Secrets and ConfigMaps in which Compose keeps its records.
RECORDS_PREFIX = "compose."


@dataclass(frozen=True, slots=True)
class Use:
    """An object names an image. `dependent`: people know it by another object, such as its controller."""

    user: Ref
    image: Reference
    dependent: bool

    @property
    def is_revision(self) -> bool:
        """Whether the object is a revision that a workload keeps, which need not be its current one."""
        return self.dependent and self.user.kind in (apps.REPLICA_SETS.kind, apps.CONTROLLER_REVISIONS.kind)


async def uses_of(lookup: Lookup, needles: frozenset[str]) -> list[Use]:
    """The uses of the images whose references contain one of these texts.

    Raises:
        StatusError: when an object may have been overlooked.
    """
    await lookup.catch_up()
    wanted = re.compile("|".join(map(re.escape, needles)).encode())
    uses = []
    for resource in (*WORKLOADS, SECRETS):
        # After `kybern compose down`, only a project's history names its images. One that is unreadable needs none.
        histories = (entry for entry in lookup.all(SECRETS) if entry.name.startswith(RECORDS_PREFIX))
        for number, entry in enumerate(list(histories if resource is SECRETS else lookup.complete(resource)), 1):
            if number % _BATCH == 0:
                await asyncio.sleep(0)
            if texts := wanted.search(entry.raw) and set(filter(wanted.search, _IMAGE.findall(entry.raw))):
                workload = decode(entry.raw, Object)
                user = Ref(resource.kind, workload.name, workload.namespace)
                dependent = workload.controller is not None or resource is SECRETS
                for text in texts:
                    with contextlib.suppress(ValueError):
                        uses.append(Use(user, references.parse(text.decode()), dependent))
    return uses
