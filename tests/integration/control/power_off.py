"""Settings with a power-off hook, and a stand-in for the hook."""

from __future__ import annotations

import asyncio

from kybern.config.models import ControllersConfig, PowerOffHook

HOOKED = ControllersConfig(power_off=PowerOffHook(["true"]))


class Switch:
    """Stands in for the hook's process, which virtual time would not wait for."""

    def __init__(self) -> None:
        self.asked: list[str] = []
        self.failure = ""

    async def __call__(self, _: PowerOffHook, node: str) -> str:
        self.asked.append(node)
        await asyncio.sleep(3)
        return self.failure
