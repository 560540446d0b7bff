"""What an administrator has decided about retention, and which of those decisions each machine has heard of."""

import asyncio
import bisect
from operator import attrgetter

from kybern.api import resources
from kybern.bootstrap.settings_editor import dump
from kybern.client.settings import SettingsFollower
from kybern.config import retention, settings

TRASH_TTL = "volume_trash_ttl"
KEEP_LAST = "volume_backup.keep_last"
# Work that has begun may end by the earlier setting.
_DELAY = 1.0


class Decisions:
    def __init__(self, rig):
        self._rig = rig
        # By setting, each time with the value that it was given.
        self._made = {name: [(-_DELAY, attrgetter(name)(rig.traits.settings))] for name in (TRASH_TTL, KEEP_LAST)}
        # By machine and setting, the time of the latest decision that was in the store while its agent ran.
        self._heard = {}

    async def follow(self, process, live, machine=None):
        """Have a daemon follow the stored settings. Only an agent saves them."""
        if self._rig.traits.settings_change:
            saved = machine and machine.data_dir / settings.KEY
            follower = SettingsFollower(self._rig.client, live.current, live, saved)
            await follower.start(())
            process.start(follower.run())

    async def decide(self, name, value):
        """Store a setting as `kybern config set` does, with the stamp of the API server's admission."""
        rig, base = self._rig, self._rig.traits.settings
        old = rig.client.read(resources.CONFIG_MAPS, settings.NAME, settings.NAMESPACE)
        stored = settings.parse(old["data"][settings.KEY]) if old else {}
        stored |= {name: value} if name == TRASH_TTL else {"volume_backup": {"keep_last": value}}
        stamps = retention.stamps_of(old["metadata"]["annotations"] if old else {})
        confirmed = stamps | {name: stamps[name] + 1}
        stamped = retention.stamped(stamps, confirmed, base, base, int(rig.clock.now().timestamp() * 1e6))
        metadata = {"name": settings.NAME, "namespace": settings.NAMESPACE, "annotations": {retention.DECIDED: stamped}}
        self._made[name].append((now := rig.clock.monotonic(), value))
        rig.client.put(resources.CONFIG_MAPS, {"metadata": metadata, "data": {settings.KEY: dump(stored)}})
        await asyncio.sleep(0.1)
        self._heard |= {(machine, name): now for machine in rig.live_agents}

    def promised(self, name, *machines):
        """The shortest value that may be in force. A restore of the store undoes no decision that a machine knows."""
        made, now = self._made[name], self._rig.clock.monotonic()
        since = min(now - _DELAY, max(self._heard.get((machine, name), -_DELAY) for machine in machines))
        return min(value for _, value in made[bisect.bisect(made, since, key=lambda one: one[0]) - 1 :])
