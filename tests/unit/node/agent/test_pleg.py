"""Which events of the runtime make the PLEG read a pod."""

import asyncio

from kybern.clock import LoopClock, run_virtual
from node.agent.pleg import PLEG
from node.network.interface import FakePodNetwork
from node.runtime.fake.runtime import FakeRuntime
from node.runtime.interface import ContainerState, PodIdentity, RuntimeEvent, SandboxConfig

POD = PodIdentity("default", "web", "uid")


class Runtime(FakeRuntime):
    """Sends only the events that a test puts into `sent`, and counts the reads of one pod."""

    def __init__(self):
        super().__init__(LoopClock())
        self.sent = asyncio.Queue[RuntimeEvent]()
        self.reads = 0

    async def events(self):
        while True:
            yield await self.sent.get()

    async def containers(self, uid=""):
        self.reads += uid == POD.uid
        return await super().containers(uid)

    async def reads_after(self, *events, seconds):
        for event in events:
            self.sent.put_nowait(event)
        await asyncio.sleep(seconds)
        return self.reads


def scenario(steps):
    async def main():
        runtime = Runtime()
        sandbox = await runtime.run_sandbox(SandboxConfig(POD))
        pleg = PLEG(runtime, FakePodNetwork())
        task = asyncio.create_task(pleg.run())
        await pleg.fresh()
        await steps(runtime, pleg, sandbox.id)
        task.cancel()
        await asyncio.wait({task})

    run_virtual(main())


def test_only_an_event_with_news_causes_a_read():
    async def steps(runtime, pleg, sandbox):
        running, exited = (RuntimeEvent(POD, sandbox, s) for s in (ContainerState.RUNNING, ContainerState.EXITED))
        assert await runtime.reads_after(running, RuntimeEvent(POD, "removed", None), seconds=2) == 0
        assert await runtime.reads_after(exited, running, seconds=0.01) == 1
        assert await runtime.reads_after(RuntimeEvent(POD, sandbox, None), seconds=0.01) == 2
        assert await runtime.reads_after(RuntimeEvent(POD), seconds=0.01) == 3

    scenario(steps)


def test_the_read_after_an_action_covers_the_events_during_it():
    async def steps(runtime, pleg, sandbox):
        with pleg.acting_on(POD.uid):
            assert await runtime.reads_after(RuntimeEvent(POD), RuntimeEvent(POD), seconds=0.5) == 0
        await pleg.fresh(POD.uid)
        assert await runtime.reads_after(seconds=2) == 1

    scenario(steps)


def test_a_long_action_does_not_hide_an_exit():
    async def steps(runtime, pleg, sandbox):
        with pleg.acting_on(POD.uid):
            runtime.kill_sandbox(sandbox)
            await runtime.reads_after(RuntimeEvent(POD, sandbox, ContainerState.EXITED), seconds=1.1)
            assert not pleg.seen(POD.uid).sandboxes[0].ready

    scenario(steps)
