"""Builds a container's environment from sources in memory."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec

from kybern.api.types import ConfigMap, Pod, Secret
from node.agent.containers.env import EnvironmentBuilder
from node.volumes.interface import HostFacts, Token
from tests.unit.node.agent.facts import container, pod


class Sources:
    client: Any = None

    async def config_map(self, namespace: str, name: str) -> ConfigMap | None:
        return msgspec.convert({"data": {"k": "v", "other": "w"}}, ConfigMap) if name == "c" else None

    async def secret(self, namespace: str, name: str) -> Secret | None:
        return msgspec.convert({"data": {"k": "dg=="}}, Secret) if name == "s" else None

    async def token(self, pod: Pod, audience: str, seconds: int) -> Token:
        raise AssertionError("no token is needed")


def build(env: list[dict[str, Any]], **more: Any) -> dict[str, str]:
    pod_view = pod(container(env=env, **more), metadata={"labels": {"app": "web"}})
    environment = EnvironmentBuilder(Sources(), HostFacts("n1", "192.168.7.11", 2000, 2**30))
    return dict(asyncio.run(environment.build(pod_view, pod_view.spec.containers[0], {"SVC": "x"}, "10.244.0.9")))
