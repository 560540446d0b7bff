"""Which record of a deleted namespace a restore reads."""

from unittest.mock import AsyncMock, Mock

from cli.data.backups.restoring.later_restrictions import read_last_state
from kybern.api.records.backups.namespace_uids import EARLIER_UIDS
from kybern.backups import deleted_namespaces
from tests.unit.kybern.backups.saved import stored


async def test_the_last_deletion_counts_even_after_a_rotation_has_rewritten_the_records() -> None:
    records = []
    for uid, day, version in (("first", "01", "901"), ("again", "02", "900")):
        namespace = {"metadata": {"name": "shop", "uid": uid, "annotations": {EARLIER_UIDS: "first"}}}
        records.append(record := deleted_namespaces.secret_of(namespace, []))
        record["metadata"] |= {"creationTimestamp": f"2026-03-{day}T00:00:00Z", "resourceVersion": version}
    api = Mock(documents=AsyncMock(return_value=records))
    (last,) = await read_last_state(api, stored("namespaces/shop", "Namespace", meta={"uid": "first"}))
    assert last["metadata"]["uid"] == "again"
