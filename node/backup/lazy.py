"""Keeps the rest of this package out of a node's memory until a master asks for it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import cache
from pathlib import Path

from kybern.pb.v1 import node_agent_pb2 as pb
from node.runtime.interface import Runtime


def steps_on_demand(data_dir: Path, runtime: Runtime) -> Callable[[pb.VolumeRequest], Awaitable[pb.VolumeResponse]]:
    """`VolumeSteps.run`."""

    @cache
    def load() -> Callable[[pb.VolumeRequest], Awaitable[pb.VolumeResponse]]:
        from node.backup.steps import VolumeSteps  # noqa: PLC0415

        return VolumeSteps(data_dir, runtime).run

    return lambda request: load()(request)  # noqa: PLW0108 - `load` must not run before the first request
