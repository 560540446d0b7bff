"""What a button of the dashboard would do to claims, for the dialog that it opens."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import Annotated, Literal

import msgspec

from kybern.api import errors, offload
from kybern.api.errors import Reason, StatusError
from kybern.api.helpers.volume_binding import StorageObject, claim_key
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES, pinned_node
from kybern.claims import fact_reader, stakes
from kybern.claims.descriptions import describe_volume
from kybern.claims.stakes import Stake
from kybern.struct import Frozen
from master.rest.summaries.reader import Reader
from master.rest.summaries.volumes import Copy, copies_of


class _Question(Frozen, forbid_unknown_fields=True):
    action: Literal["scale", "rollback", "delete"]
    kind: str
    name: str
    # Only a Node has none.
    namespace: Annotated[str, msgspec.Meta(pattern=r"\A[a-z0-9][a-z0-9-]{0,62}\Z")] = ""
    replicas: Annotated[int, msgspec.Meta(ge=0)] = 0
    # For a rollback, the claims that the pods of the revision name, with commas.
    claims: str = ""


async def answer(reader: Reader, query: Mapping[str, str], now: datetime) -> list[Stake]:
    """The consequences that the user may see.

    Raises:
        StatusError: when the query is invalid, or an object cannot be read.
    """
    try:
        asked = msgspec.convert(dict(query), _Question, strict=False)
    except msgspec.ValidationError as error:
        raise errors.bad_request(f"the parameters are not valid: {str(error)[:300]}") from error
    if (asked.action, asked.kind) == ("delete", "Node") and asked.name:
        volumes = await reader.visible(PERSISTENT_VOLUMES, StorageObject)
        claims = await reader.visible(PERSISTENT_VOLUME_CLAIMS, StorageObject)
        return await offload.run_in_worker(lambda: list(_of_node(asked.name, volumes, claims, now)))
    if not asked.namespace:
        raise errors.bad_request("the parameter `namespace` is missing")
    try:
        facts = await fact_reader.gather_live(reader.client, asked.namespace)
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        reader.unseen.append("persistentvolumeclaims")
        return []

    def decide() -> list[Stake]:
        if asked.action == "scale":
            return list(stakes.describe_scaling(facts, asked.kind, asked.name, asked.replicas, now))
        if asked.action == "rollback":
            return list(
                stakes.describe_new_template(facts, asked.kind, asked.name, set(asked.claims.split(",")) - {""})
            )
        return list(stakes.describe_deletion(facts, asked.kind, asked.name, now))

    return await offload.run_in_worker(decide)


def _of_node(
    node: str, volumes: Sequence[StorageObject], claims: Sequence[StorageObject], now: datetime
) -> Iterator[Stake]:
    """Yield the volumes that lose a copy if a node is deleted."""
    # Any tenant can write a volume's name into a claim, so the volume has to name the claim too.
    bound = {(str(claim.key), claim.spec.get("volumeName")): claim for claim in claims}
    for volume in volumes:
        # A volume that was made by hand is known only by its node affinity.
        copies = copies_of(volume) or (Copy(pinned_node(volume.spec)),)
        if not claim_key(volume) or all(copy.node != node for copy in copies):
            continue
        data = describe_volume(volume, bound.get((claim_key(volume), volume.name)), now)
        if other := next((copy.node for copy in copies if copy.node != node and copy.current), None):
            text = f"This node has a copy of {data}. The only one left will be on {other}."
        else:
            only = "only copy" if len(copies) == 1 else "only current copy"
            text = f"This node has the {only} of {data}. No pod can use that data while the node is gone."
        yield Stake(claim_key(volume), text)
