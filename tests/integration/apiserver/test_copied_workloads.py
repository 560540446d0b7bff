"""The copy that a client without a version imports or restores does not get its original's per-node volume."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.apps import DAEMON_SETS
from kybern.api.records.backups.recovery import RESTORED_FROM
from kybern.api.records.import_marks import IMPORTED_FROM


@pytest.mark.parametrize(
    ("mark", "owner", "is_refused"),
    [
        (IMPORTED_FROM, "shop", True),
        (RESTORED_FROM, "shop", True),
        (IMPORTED_FROM, "copy", False),
        (IMPORTED_FROM, "deleted", False),
        ("written-by-hand", "shop", False),
    ],
)
async def test_a_copy_is_refused_while_its_original_exists(api, mark, owner, is_refused):
    for name in ("shop", "copy"):
        await api.create(resources.NAMESPACES, {"metadata": {"name": name}})
    await api.server.lookup.catch_up()
    volumes = [{"name": "spool", "hostPath": {"path": f"/var/lib/kybern-compose/{owner}/spool"}}]
    pod = {"containers": [{"name": "db", "image": "db"}], "volumes": volumes}
    spec = {
        "selector": {"matchLabels": {"app": "db"}},
        "template": {"metadata": {"labels": {"app": "db"}}, "spec": pod},
    }
    with pytest.raises(StatusError, match="with the namespace shop") if is_refused else nullcontext():
        await api.create(DAEMON_SETS, {"metadata": {"name": "db", "annotations": {mark: "1"}}, "spec": spec}, "copy")
