"""The faults, and the checks after each. All times are the machines' seconds. A violation raises AssertionError."""

from __future__ import annotations

import itertools
import json
import random
import re
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple, TypeVar

from kybern.api.records import replication
from kybern.api.records.replication import Replication
from tests.fault.backups.trial import say
from tests.fault.replication.history import Commit, rivals
from tests.fault.replication.stock.visitors import Visitors
from tests.lab.machines import packages
from tests.manual import session
from tests.vm import cluster as machines
from tests.vm import debian
from tests.vm.clock import Clock
from tests.vm.cluster import VOLUMES, Cluster, Member
from tests.vm.stock.steps import install_client

T = TypeVar("T")

# After these faults of one machine, commits must succeed again while the fault lasts.
LOSSES = ("power", "isolation", "failed-volumes-disk", "failed-system-disk")
# Each round has these faults in a random order.
ROUND = (
    *LOSSES, "power", "power", "isolation", "power-of-two", "power-of-two", "power-of-all", "link",
    "full-volumes-disk", "full-system-disk", "reboot", "restore",
)  # fmt: skip
_TIMEOUT = 300.0
_POLL_INTERVAL = 3.0
# A fault lasts at least so long, which is enough for a machine to be given up.
_MIN_DURATION = 20.0
_SNAPSHOT = "/root/store.snapshot"


class Outcome(NamedTuple):
    """A fault that has passed its checks."""

    kind: str
    # What the machine that it hit was to the volume: primary, peer or third.
    role: str
    # The longest time without an acknowledged commit, while the fault lasted and until all was whole again.
    outage: float
    longest_outage: float
    # The commands that the volume has needed.
    typed: list[str]


class Trial:
    def __init__(self, cluster: Cluster, clock: Clock, visitors: Visitors, source: Path) -> None:
        self._cluster, self._clock, self._visitors, self._source = cluster, clock, visitors, source
        self._outside = cluster.first.outside
        self._rng = random.Random()
        self._typed: list[str] = []

    def control(self) -> int:
        """Switch the copies' write-through off, cut all power, and return how many acknowledged rows are lost."""
        record = self.check()
        for name in record.current:
            self._cluster.members[name](f"chattr -S {record.folder}/data")
        self._commits_again(self._clock.now() + 5)
        machines.cut_power(*self._cluster.members.values())
        self._cluster.power_on()
        self._commits_again(self._clock.now())
        return len(self._lost())

    def fault(self, kind: str, rng: random.Random) -> Outcome:
        """Cause a fault, end it, and check."""
        record = self._until(self._record, "the API answers")
        (third,) = self._cluster.members.keys() - {record.primary, record.peer}
        names = {"primary": record.primary, "peer": record.peer, "third": third}
        role = rng.choices(list(names), (4, 2, 1))[0]
        say(f"{kind}: {names[role]}, the {role}")
        self._rng, self._typed, began = rng, [], self._clock.now()
        getattr(self, f"_{kind.replace('-', '_')}")(self._cluster.members[names[role]])
        outage = longest_gap(self._visitors.commits, began, self._clock.now())
        self.heal()
        self.check()
        assert kind not in LOSSES or not self._typed, f"the loss of one machine has needed {self._typed}"
        return Outcome(kind, role, outage, longest_gap(self._visitors.commits, began, self._clock.now()), self._typed)

    def heal(self) -> None:
        self._cluster.mend_links()
        self._cluster.power_on()
        for member in self._cluster.members.values():
            member(f"rm -f /filler {VOLUMES}/filler")

    # --- faults

    def _power(self, member: Member) -> None:
        member.cut_power()
        self._outlast()

    def _power_of_two(self, member: Member) -> None:
        """The second cut comes at once, or during the failover."""
        other = self._rng.choice(self._others(member))
        if delay := self._rng.choice((0, self._rng.uniform(0, 20))):
            member.cut_power()
            self._clock.wait(delay)
        say(f"and {other.host_name}, {delay:.1f} s later")
        machines.cut_power(member, other)
        self._clock.wait(self._rng.uniform(0, 20))
        # A copy that may be older must not be used while the other is away.
        self._rng.choice((member, other)).power_on()
        self._clock.wait(self._rng.uniform(0, 40))

    def _power_of_all(self, member: Member) -> None:
        machines.cut_power(member, *self._others(member))

    def _isolation(self, member: Member) -> None:
        for other in self._others(member):
            self._cluster.cut_link(member.host_name, other.host_name)
            self._cluster.cut_link(other.host_name, member.host_name)
        self._outlast()

    def _link(self, member: Member) -> None:
        """Only two machines cannot talk, and both still reach the third."""
        other = self._rng.choice(self._others(member))
        say(f"to {other.host_name}")
        self._cluster.cut_link(member.host_name, other.host_name)
        self._clock.wait(self._rng.uniform(1, 2) * _MIN_DURATION)

    def _failed_volumes_disk(self, member: Member, mount_point: str = VOLUMES) -> None:
        """The disk works again after a power cut, with what it held when it failed."""
        member.fail_disk(mount_point)
        self._outlast()
        member.cut_power()

    def _failed_system_disk(self, member: Member) -> None:
        self._failed_volumes_disk(member, "/")

    def _full_volumes_disk(self, member: Member, folder: str = VOLUMES) -> None:
        # ext4 keeps the blocks that it has found before it gives up.
        member(f"! fallocate --length 20G {folder}/filler; ! cat /dev/zero >>{folder}/filler")
        self._outlast()

    def _full_system_disk(self, member: Member) -> None:
        self._full_volumes_disk(member, "")

    def _reboot(self, member: Member) -> None:
        with ThreadPoolExecutor() as pool:
            command = pool.submit(self._outside, f"kybern cluster reboot {member.host_name} >>reboot.log 2>&1")
            self._until(lambda: command.done() or not member.is_on, f"{member.host_name} has shut down")
            member.power_on()
            command.result()

    def _upgrade(self, _: Member) -> None:
        with tempfile.TemporaryDirectory() as scratch:
            wheel = install_client(self._cluster.first, packages.build(packages.checkout(Path(scratch), self._source)))
        debian.write_bytecode(self._cluster.first.suite, wheel, self._cluster.folder / "bytecode.tar")
        self._cluster.slow_down_client()
        self._outside("kybern cluster upgrade >>upgrade.log 2>&1")
        for member in self._cluster.members.values():
            # The machines' pip compiles nothing, and their daemons could not save what they compile at each start.
            self._outside(f"ssh {member.host_name} 'tar -x -C /opt/kybern/lib/*/site-packages && sync' <bytecode.tar")
            assert member("kybern --version") == self._outside("kybern --version")

    def _restore(self, member: Member) -> None:
        """The store goes back to a time before this machine was cut off, by the commands of the manual."""
        self._outside("rm -f store.snapshot; kybern store snapshot save store.snapshot")
        self._isolation(member)
        self._cluster.mend_links()
        if self._rng.random() < 0.5:
            self.check()
        commands = session("docs/reference/on-a-server.md", "Restore a snapshot")
        for master in self._cluster.members.values():
            self._outside(f"ssh {master.host_name} 'cat >{_SNAPSHOT}' <store.snapshot")
            master("; ".join(commands).replace("FILE", _SNAPSHOT))
        for master in self._cluster.members.values():
            master("systemctl start --no-block kybern-store kybern-master; rm -r /var/lib/kybern/store.old")
        # The restored record looks whole until the nodes have compared it with their copies.
        self._clock.wait(2 * _MIN_DURATION)

    def _others(self, member: Member) -> list[Member]:
        return [other for other in self._cluster.members.values() if other is not member]

    def _outlast(self) -> None:
        self._commits_again(self._clock.now() + self._rng.uniform(1, 1.5) * _MIN_DURATION)

    # --- checks

    def check(self) -> Replication:
        """Wait until all is whole again, and check the history."""
        began = self._clock.now()

        def whole() -> Replication | None:
            record = self._record()
            if record and record.disputed:
                self._follow_advice()
            if min(self._visitors.latest.values()) < max(began, self._clock.now() - 10):
                return None
            if not (record and record.whole and not record.move and not record.faults):
                return None
            states = [self._cluster.members[name]("cat /proc/drbd") for name in record.current]
            return record if all("ds:UpToDate/UpToDate" in state for state in states) else None

        record = self._until(whole, "each machine's visitor commits, and the volume has two current copies")
        lost, commits = self._lost(), list(self._visitors.commits)
        assert not lost, f"{len(lost)} acknowledged rows are lost, such as {lost[:3]}"
        assert not (both := rivals(commits)), f"two servers have acknowledged commits at once: {both}"
        say(f"whole on {record.primary} and {record.peer} after {self._clock.now() - began:.0f} s; {len(commits)} rows")
        return record

    def _follow_advice(self) -> None:
        """Type the command of the finding VolumeDisputed, once there is that finding."""
        status = self._cluster.first.try_outside("kybern status").stdout
        if advice := re.search(r"\(VolumeDisputed\).*?(kybern volume promote [^\n]*)", status, re.DOTALL):
            say(f"typing {advice[1]}")
            self._typed.append(advice[1])
            self._outside(f"{advice[1]} >>promote.log 2>&1")

    def _lost(self) -> list[Commit]:
        return self._until(lambda: None if (lost := self._visitors.lost()) is None else [lost], "the rows are listed")[
            0
        ]

    def _commits_again(self, since: float) -> None:
        is_met = self._clock.wait(_TIMEOUT, lambda: max(self._visitors.latest.values()) > since)
        assert is_met, f"no commit has succeeded within {_TIMEOUT:.0f} s"

    def _record(self) -> Replication | None:
        answer = self._cluster.first.try_outside("kubectl get --raw /api/v1/persistentvolumes")
        volumes = json.loads(answer.stdout)["items"] if answer.returncode == 0 else ()
        return next((replication.record_of(volume["metadata"]["annotations"]) for volume in volumes), None)

    def _until(self, condition: Callable[[], T | None], what: str) -> T:
        deadline = self._clock.now() + _TIMEOUT
        while not (result := condition()):
            assert self._clock.now() < deadline, f"waited {_TIMEOUT:.0f} s in vain until {what}"
            self._clock.wait(_POLL_INTERVAL)
        return result


def longest_gap(commits: list[Commit], began: float, ended: float) -> float:
    """The longest time in a period in which no commit was acknowledged."""
    times = sorted(commit.acknowledged for commit in commits if began < commit.acknowledged < ended)
    return round(max(later - earlier for earlier, later in itertools.pairwise([began, *times, ended])), 1)
