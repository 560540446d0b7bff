"""A tenant that fills each field and annotation which the gate lets a tenant write, sensibly or not."""

import asyncio
import contextlib
import copy
from types import SimpleNamespace
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.helpers.volume_binding import SAME_NODE_AS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, SELECTED_NODE, VOLUME_HOLD
from kybern.api.records import record_json
from kybern.api.records.backups import recovery, volume_backups
from kybern.api.records.backups import volume_transfers as transfers
from kybern.api.records.import_marks import IMPORTED_FROM, MOVED_OUT, RENAMED_TO
from kybern.client.fake import _merge
from master.admission.attributes import AdmissionRequest, Operation
from master.admission.plugins.requests import RequestGate
from master.interface import User
from master.request_gate import ANNOTATIONS, FIELDS, RECORDS
from tests.property.master.volumes.disks import BLOCK, PAGES
from tests.property.master.volumes.rest import Rest

NAMESPACE = "blue"
CLAIM_SIZE = 8 * BLOCK
# Team A has claims with the last two names. The first is that of team B's database.
CLAIMS = ("data-db-0", "data", "old")
_NODES = ["", "n1", "n2", "n2", "n2", "n3", "nowhere"]
_NAMES = [*[""] * 6, *CLAIMS, "red/data", "../red/data", "_cluster"]
_FORGED = '{"attempted":"2030-01-01T00:00:00Z","id":"1","destination":"/mnt/backup","phase":"Succeeded"}'
_ANNOTATIONS = {
    transfers.PROVISIONAL: ["true"], VOLUME_HOLD: ["it waits"], recovery.RESTORED_FROM: ["00000001"],
    IMPORTED_FROM: ["0123456789abcdef"], MOVED_OUT: ["shop"], transfers.MOVED_TO_CLASS: ["replicated"],
    RENAMED_TO: ["shop"],
    volume_backups.SCHEDULE: ["* * * * *", "never", "nonsense"], SAME_NODE_AS: _NAMES, SELECTED_NODE: _NODES,
    volume_backups.LAST_BACKUP: [_FORGED], volume_backups.UNFINISHED: [_FORGED], transfers.RESULT: [_FORGED],
    transfers.REQUEST_REVISION: ["0"], transfers.REQUEST_TENANT: [None], volume_backups.KEPT_BACKUP: ["00000001"],
    volume_backups.ROLLBACK_BACKUP: ["00000001"], volume_backups.EARLIER_ROLLBACK_BACKUPS: ["00000001 00000002"],
}  # fmt: skip
_OF_PODS = {
    transfers.PRE_HOOK: ["", "sleep 3600"], transfers.POST_HOOK: ["", "false"], transfers.HOOK_CONTAINER: ["nobody"],
    transfers.HOOK_TIMEOUT: ["1s", "1h", "9999h"], transfers.PAUSE: ["true", "false", "maybe"],
}  # fmt: skip
# The values of each field. None stands for one that depends on the moment.
_FIELDS: dict[Any, dict[str, Any]] = {
    transfers.Request: {
        "id": None, "claim_uid": None, "backup": None, "source": _NAMES, "node": _NODES,
        "action": ["backup", "backup", "restore", "move", "import", "import", "import", "convert"],
        "overwrite": [True, True, False], "init": [True, False], "group": [*[()] * 8, CLAIMS[1:], ("red/data",)],
        "grant": [*[""] * 6, recovery.grant_of("red"), volume_backups.PASSWORD_SECRET],
        "storage_class": ["", "local", "replicated"], "to_class": ["", "", "local", "replicated"],
    },
    transfers.Hints: {
        "id": None, "size": [None, None, 0, CLAIM_SIZE, 90 * BLOCK, 1 << 60], "node": _NODES,
        "tidy_later": [False, True],
    },
    recovery.Awaited: {"backup": None, "source": _NAMES, "granted": [False, True], "min_nodes": [-1, 1, 99]},
}  # fmt: skip


def unfilled_rows():
    """The rows of the gate for which this module has no values."""
    fields = {name for record in RECORDS.values() for name in FIELDS[record].keys() - _FIELDS.get(record, {}).keys()}
    return fields | (ANNOTATIONS.keys() - _ANNOTATIONS.keys() - _OF_PODS.keys())


async def _refuse(_):
    return SimpleNamespace(allowed=False)


class TeamB:
    def __init__(self, rig, rng):
        self._rig = rig
        self._rng = rng
        parts: Any = SimpleNamespace(revision=lambda: asyncio.sleep(0, rig.client.revision), decide=_refuse)
        self._gate = RequestGate(parts, parts)

    async def run(self):
        while True:
            await asyncio.sleep(self._rng.choice([0.5, 2, 4, 8]))
            with contextlib.suppress(StatusError):
                await self._rng.choice([self._ask] * 8 + [self._annotate_pod, self._give_up])(self._rng.choice(CLAIMS))

    def _record(self, kind, name, request_id):
        claim, others = self._rig.claim(name, NAMESPACE), self._rig.claim("data", "red")
        own = claim["metadata"]["uid"] if claim else ""
        of_the_moment = {
            "id": [request_id],
            "claim_uid": [own] * 12 + [others["metadata"]["uid"]],
            "backup": [""] * 4 + list(self._rig.snapshots())[:4],
        }
        fields = {name: self._rng.choice(values or of_the_moment[name]) for name, values in _FIELDS[kind].items()}
        return record_json.encode(kind(**fields))

    async def _ask(self, name):
        rng, request_id = self._rng, f"b{self._rng.getrandbits(32)}"
        keys = [transfers.REQUEST, transfers.REQUEST_HINTS] if rng.random() < 0.9 else [recovery.AWAITED]
        values = {key: self._record(RECORDS[key], name, request_id) for key in keys}
        values |= {key: rng.choice(choices) for key, choices in _ANNOTATIONS.items() if rng.random() < 0.15}
        if self._rig.claim(name, NAMESPACE) is None:
            values |= {transfers.PROVISIONAL: "true", VOLUME_HOLD: "it waits"}
        await self._write(name, values)
        if rng.random() < 0.85:
            await self._upload(name, request_id)

    async def _write(self, name, values):
        """Write to a claim through the real admission plugin."""
        client, old = self._rig.client, self._rig.claim(name, NAMESPACE)
        base = copy.deepcopy(old) or transfers.new_claim(name, str(CLAIM_SIZE), "local")
        new = _merge(base, {"metadata": {"annotations": values}})
        write = AdmissionRequest(User("b"), Operation.UPDATE, PERSISTENT_VOLUME_CLAIMS, NAMESPACE, name, "", new, old)
        await self._gate.admit(write)
        self._rig.history.tell(f"team B writes to {name}: {values}")
        if old is None:
            await client.create(PERSISTENT_VOLUME_CLAIMS, new, NAMESPACE)
        else:
            await client.update(PERSISTENT_VOLUME_CLAIMS, name, new, NAMESPACE)

    async def _upload(self, name, request_id):
        await asyncio.sleep(2)
        query = {"namespace": NAMESPACE, "claim": name, "request": request_id, "offset": "0", "last": "true"}
        await Rest(self._rig).ask("PUT", transfers.IMPORT_PATH, query, msgspec.json.encode({PAGES: CLAIM_SIZE}))

    async def _give_up(self, name):
        if name == CLAIMS[0]:
            await self._write(name, {transfers.REQUEST: None})
        else:
            await self._rig.client.delete(PERSISTENT_VOLUME_CLAIMS, name, NAMESPACE)

    async def _annotate_pod(self, _name):
        values = {key: self._rng.choice([None, None, *choices]) for key, choices in _OF_PODS.items()}
        await self._rig.client.patch(resources.PODS, "db-0", {"metadata": {"annotations": values}}, NAMESPACE)
