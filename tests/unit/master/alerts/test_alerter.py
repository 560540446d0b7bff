"""Three masters' alerters on one store, on virtual time."""

import asyncio
import functools
import random

import pytest

from kybern import reasons
from kybern.client.encrypted import Keyring
from kybern.client.memory_store import MemoryStore
from kybern.client.store import Put, StoreFullError, StoreUnavailableError, prefix_end
from kybern.clock import LoopClock, run_virtual
from kybern.config import encryption
from kybern.config.models import Alerts
from kybern.findings import STORE, Finding, Next, Ref
from kybern.problems import PROBLEMS, Problems
from master.alerts.alerter import Alerter, Surroundings
from master.alerts.ledger import PREFIX
from master.alerts.local_copy import LocalCopy, Saved
from master.alerts.setup import Setup
from master.alerts.transport import Outcome

STEP = Next("Look", "kybern status")
NO_QUORUM = Finding(reasons.NO_QUORUM, "No majority.", STEP, STORE)
FULL = Finding(reasons.STORE_FULL, "At its quota.", STEP, STORE)
MASTERS = ("m1", "m2", "m3")


def crashes(name, namespace="shop"):
    return Finding(reasons.CRASHES, "It crashes.", STEP, Ref("Deployment", name, namespace))


class Link:
    """One master's way to the store, which like etcd has no reserve."""

    def __init__(self, world, name):
        self.world, self.name = world, name

    def __getattr__(self, method):
        async def call(*arguments):
            if self.name in self.world.without_store:
                await asyncio.sleep(10)
                raise StoreUnavailableError
            grows = method == "lease_grant" or (method == "txn" and any(isinstance(o, Put) for o in arguments[1]))
            if self.world.full and grows:
                raise StoreFullError
            return await getattr(self.world.store, method)(*arguments)

        return call


class World:
    def __init__(self, folder):
        self.folder, self.store, self.clock = folder, MemoryStore(), LoopClock()
        self.setup = Setup("c", Alerts("alerts"), {"phone": "url-of-phone"}, "url-of-monitor")
        self.faults, self.without_store, self.isolated, self.full = [], set(), set(), False
        self.down, self.slow, self.rejected, self.hanging = set(), set(), "(nothing)", False
        self.absence, self.running = 0.0, {}
        self.inbox, self.beats = {}, 0
        self.problems = Problems(self.clock.monotonic)
        PROBLEMS.set(self.problems)

    def start(self, *names):
        for name in names:
            alerter = Alerter(self._surroundings(name))
            self.running[name] = alerter, asyncio.create_task(alerter.run())

    def _surroundings(self, name):
        async def findings():
            if self.hanging:
                await asyncio.Event().wait()
            return [NO_QUORUM] if name in self.without_store else [*self.faults, *self.problems.current()]

        async def output(finding):
            return [f"output of {finding.object}"]

        async def others():
            reached = [] if name in self.isolated else self.running.keys() - {name} - self.isolated
            return [self.running[other][0].report() for other in reached]

        async def send(url, message):
            receiver = url.removeprefix("url-of-")
            if message is None:
                return Outcome("it is local", refused=True) if receiver == "desktop" else Outcome()
            await asyncio.sleep(45 if receiver in self.slow else 0.1)
            if receiver in self.down | self.slow or self.rejected in message.title:
                return Outcome("it does not answer")
            self.inbox.setdefault(receiver, []).append(message)
            await asyncio.sleep(0.9)
            return Outcome()

        async def ping(_):
            self.beats += 1
            return ""

        async def absence(_):
            return self.absence

        copy = LocalCopy(self.folder / name, Keyring(()))
        return Surroundings(
            name, Link(self, name), self.clock, copy, lambda: None if name in self.without_store else self.setup,
            findings, output, lambda _: None, others, send, ping, absence,
        )  # fmt: skip

    async def stop(self, *names, kill=False):
        for name in names:
            _, task = self.running.pop(name)
            cut = {name} - self.without_store if kill else set()
            self.without_store |= cut
            task.cancel()
            await asyncio.wait([task])
            self.without_store -= cut

    def sender(self):
        (name,) = [name for name, (alerter, _) in self.running.items() if alerter.report().sending]
        return name

    async def after(self, seconds, receiver="phone"):
        """What arrives within this time, as state and reason."""
        before = len(self.inbox.get(receiver, ()))
        await asyncio.sleep(seconds)
        return [" ".join(message.title.split()[1:3]) for message in self.inbox.get(receiver, [])[before:]]

    async def beats_within(self, seconds):
        before = self.beats
        await asyncio.sleep(seconds)
        return self.beats - before


def scenario(test):
    @functools.wraps(test)
    def run(tmp_path, **parameters):
        async def main():
            world = World(tmp_path)
            world.start(*MASTERS)
            await asyncio.sleep(20)
            try:
                await test(world, **parameters)
            finally:
                await world.stop(*world.running)

        run_virtual(main())

    del run.__wrapped__
    return run


@scenario
async def test_one_master_sends_and_nothing_is_written_without_a_change(world):
    revision = await world.store.revision()
    assert await world.beats_within(600) == 10
    assert await world.store.revision() == revision
    world.faults = [crashes("web")]
    assert await world.after(60) == ["Critical: Crashes"]
    revision, written = await world.store.revision(), (world.folder / world.sender()).stat().st_ino
    assert await world.after(600) == []
    assert (await world.store.revision(), (world.folder / world.sender()).stat().st_ino) == (revision, written)


@pytest.mark.parametrize("kill", [False, True])
def test_a_change_of_sender_at_any_time_neither_repeats_nor_loses(tmp_path, kill):
    async def once(moment):
        world = World(tmp_path / str(moment))
        world.start(*MASTERS)
        await asyncio.sleep(20)
        world.faults = [crashes("web")]
        await asyncio.sleep(moment)
        await world.stop(world.sender(), kill=kill)
        await asyncio.sleep(120 - moment)
        world.faults = []
        await asyncio.sleep(120)
        await world.stop(*world.running)
        return [message.title.split()[1] for message in world.inbox["phone"]]

    # A master that is killed while a message is on its way cannot know whether it has arrived.
    for moment in (0.3, 20.3, 39.3, 55.3, 70.3) if kill else (n + 0.3 for n in range(38, 56)):
        assert run_virtual(once(moment)) == ["Critical:", "Resolved:"], moment


@scenario
async def test_an_undelivered_alert_survives_its_sender(world):
    world.down, world.faults = {"phone"}, [crashes("web")]
    await asyncio.sleep(60)
    await world.stop(world.sender(), kill=True)
    world.down, world.faults = set(), []
    assert (await world.after(120))[-1] == "Resolved: Crashes"


@scenario
async def test_without_quorum_one_master_sends_also_after_all_have_restarted(world):
    world.faults = [crashes("web")]
    await asyncio.sleep(60)
    await world.stop(*MASTERS)
    world.without_store = set(MASTERS)
    world.start(*MASTERS)
    assert await world.after(120) == ["Critical: NoQuorum"]
    await world.stop(first := world.sender(), kill=True)
    assert await world.beats_within(120) == 0
    await world.stop(*world.running)
    world.start(first)
    assert await world.after(600) == []
    world.start(*set(MASTERS) - {first})
    world.without_store = set()
    assert await world.after(600) == ["Resolved: NoQuorum"]
    assert len(world.inbox["phone"]) == 3


@scenario
async def test_an_isolated_master_alerts_and_the_majority_resolves_it(world):
    world.without_store = {world.sender()}
    assert await world.after(120) == []
    world.isolated = set(world.without_store)
    assert await world.after(120) == ["Critical: NoQuorum"]
    world.without_store, world.isolated = set(), set()
    assert await world.after(600) == ["Resolved: NoQuorum"]


@scenario
async def test_masters_that_do_not_reach_each_other_send_once(world):
    world.isolated, world.faults = set(MASTERS), [crashes("web")]
    assert await world.after(300) == ["Critical: Crashes"]


@scenario
async def test_a_store_at_its_quota_is_reported_once_whoever_sends(world):
    world.full, world.faults = True, [FULL]
    assert await world.after(120) == ["Critical: StoreFull"]
    await world.stop(world.sender(), kill=True)
    world.faults = [FULL, crashes("web")]
    assert await world.after(120) == ["Critical: Crashes"]
    world.full, world.faults = False, []
    assert sorted(await world.after(600)) == ["Resolved: Crashes", "Resolved: StoreFull"]


@scenario
async def test_a_slow_receiver_delays_no_other_is_reported_and_catches_up(world):
    world.setup = Setup("c", Alerts("alerts"), {"mail": "url-of-mail", "phone": "url-of-phone"}, "url-of-monitor")
    world.slow, world.faults = {"mail"}, [crashes("a"), crashes("b")]
    assert await world.after(60) == ["Critical: Crashes"] * 2
    assert await world.after(120) == ["Warning: AlertDeliveryFails"]
    assert "mail (it does not answer)" in world.inbox["phone"][-1].body
    assert await world.beats_within(120) == 2
    world.slow = set()
    assert (await world.after(200, "mail")).count("Critical: Crashes") == 2
    assert world.problems.current() == []


@scenario
async def test_a_refused_url_is_a_finding_before_any_alert(world):
    world.setup = Setup("c", Alerts("alerts"), {"pc": "url-of-desktop"}, "url-of-monitor")
    await asyncio.sleep(30)
    assert [finding.cause for finding in world.problems.current()] == [
        f"Master {world.sender()} cannot deliver alerts to pc (it is local)."
    ]
    assert await world.beats_within(300) == 0


@scenario
async def test_a_message_that_is_always_rejected_blocks_no_other(world):
    world.rejected, world.faults = "poison", [crashes("poison")]
    await asyncio.sleep(60)
    world.faults = [crashes("poison"), crashes("web")]
    assert "Critical: Crashes" in await world.after(120)


@scenario
async def test_the_clusters_own_come_first_and_tenants_take_turns(world):
    world.faults = [*(crashes(f"d{n}", "loud") for n in range(9)), crashes("web"), FULL]
    await asyncio.sleep(80)
    titles = [message.title for message in world.inbox["phone"]]
    assert "StoreFull" in titles[0]
    assert any("in shop" in title for title in titles[1:3])


@scenario
async def test_the_heartbeat_stops_with_the_delivery_and_with_the_checks(world):
    world.down, world.faults = {"phone"}, [crashes("web")]
    await asyncio.sleep(60)
    assert await world.beats_within(300) == 0
    world.down = set()
    assert await world.beats_within(120) > 0
    await asyncio.sleep(120)
    world.hanging = True
    assert await world.after(120) == ["Unknown: ChecksFail"]
    assert await world.beats_within(300) == 0


@scenario
async def test_a_master_that_reboots_in_order_is_not_missed(world):
    world.absence, name = 600, world.sender()
    await world.stop(name)
    world.faults = [Finding(reasons.MASTER_DOWN, "It is down.", STEP, Ref("Master", name))]
    assert await world.after(300) == []
    world.start(name)
    assert await world.after(40) == []
    assert await world.after(80) == ["Critical: MasterDown"]


@scenario
async def test_output_is_fetched_when_asked_for(world):
    world.setup = Setup("c", Alerts("alerts", container_output=True), world.setup.receivers)
    world.faults = [crashes("web")]
    await asyncio.sleep(60)
    assert world.inbox["phone"][0].body.endswith("| output of deployment/web")


@scenario
async def test_switching_off_removes_the_urls_and_the_state(world):
    world.faults = [crashes("web")]
    await asyncio.sleep(60)
    assert (world.folder / "m2").stat().st_mode & 0o777 == 0o600
    world.setup = Setup("", Alerts(), {})
    await asyncio.gather(*(task for _, task in world.running.values()))
    assert list(world.folder.iterdir()) == []
    assert (await world.store.range(PREFIX, prefix_end(PREFIX))).items == []


async def test_the_copy_is_encrypted_if_secrets_are(tmp_path):
    key = encryption.Key("aesgcm", "one", random.randbytes(32))
    keyring = Keyring([encryption.Rule(("secrets",), key, (key,))])
    saved = Saved(Setup("c", Alerts("alerts"), {"phone": "url-of-phone"}), {}, {})
    await LocalCopy(tmp_path / "copy", keyring).write(saved)
    assert b"url-of-phone" not in (tmp_path / "copy").read_bytes()
    assert await LocalCopy(tmp_path / "copy", keyring).read() == saved
    assert await LocalCopy(tmp_path / "copy", Keyring(())).read() is None
    assert "url-of-phone" not in repr(saved)


@scenario
async def test_machines_that_fail_alike_at_about_one_time_share_a_message(world):
    n1, n2, n3, n4 = (Finding(reasons.NODE_LOST, "It is silent.", STEP, Ref("Node", f"n{n}")) for n in range(1, 5))
    world.faults = [n1, crashes("web"), crashes("db")]
    await asyncio.sleep(15)
    world.faults += [n2, n3]
    await asyncio.sleep(20)
    world.faults += [n4]
    await asyncio.sleep(120)
    world.faults = []
    await asyncio.sleep(60)
    messages = [message for message in world.inbox["phone"] if "NodeLost" in message.title]
    assert [message.title for message in messages] == [
        "[c] Critical: NodeLost node/n1 and 2 more",
        "[c] Critical: NodeLost node/n4",
        "[c] Resolved: NodeLost node/n1 and 3 more",
    ]
    assert "node/n2, node/n3." in messages[0].body
    assert len(world.inbox["phone"]) == len(messages) + 4


@scenario
async def test_a_url_that_is_added_to_the_secret_is_tried_until_a_message_arrives(world):
    world.down.add("mail")
    world.setup = Setup("c", Alerts("alerts"), {"phone": "url-of-phone", "mail": "url-of-mail"})
    assert await world.after(20) == []
    assert "mail (it does not answer)" in next(iter(world.problems.current())).cause
    world.down.clear()
    assert await world.after(300, "mail") == ["Test"]
    assert not world.problems.current()
