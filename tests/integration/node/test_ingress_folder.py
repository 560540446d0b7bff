"""The Ingress proxy works wherever the node has its data directory."""

from __future__ import annotations

from pathlib import Path

from tests.integration.node.ingress_proxy import proxy_in


async def test_ingresses_are_served_and_reloaded_in_a_folder_with_spaces_and_punctuation(tmp_path: Path) -> None:
    async with proxy_in(tmp_path / "my projects (old, #2)") as proxy, proxy.agent():
        proxy.certificate("a", "tls", "a.test")
        proxy.ingress("a/web", "a.test/", tls=[{"hosts": ["a.test"], "secretName": "tls"}])
        await proxy.settle()
        proxy.ingress("b/web", "b.test/")
        await proxy.settle()
        assert await proxy.get("b.test/") == "b"
        assert await proxy.shown("a.test") == "a"
