"""Reloads of a real HAProxy."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from node.proxy.ingress.haproxy.process import Haproxy


@pytest.mark.needs("haproxy")
async def test_consecutive_haproxy_reloads_are_not_lost(tmp_path: Path) -> None:
    def configure(version: int) -> Path:
        (tmp_path / "haproxy.cfg").write_text(f"frontend a\n  timeout client 1s\n  bind unix@version-{version}\n")
        return tmp_path / f"version-{version}"

    configure(0)
    haproxy = Haproxy(tmp_path)
    try:
        await haproxy.load()
        for version in (1, 2, 3):
            bound = configure(version)
            await haproxy.load()
        async with asyncio.timeout(60):
            while not bound.exists():  # noqa: ASYNC110 - another process makes it
                await asyncio.sleep(0.05)
    finally:
        await haproxy.stop()
    assert not haproxy.running()
