"""Which of the digests that this computer's Docker shows a node can pull."""

from pathlib import Path

import pytest

from kybern.admin.compose.storage import local_docker


@pytest.mark.parametrize(
    ("shown", "known"),
    [
        # Docker's own store lists only real ones, so the registry, which has just app@sha256:1, is not asked.
        ("sha256:9 app@sha256:2", ["app@sha256:2"]),
        ("sha256:1 app@sha256:1 renamed@sha256:1", ["app@sha256:1"]),
        ("sha256:2 app@sha256:2", []),
    ],
)
def test_a_digest_that_is_the_images_id_counts_only_if_its_registry_has_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, shown: str, known: list[str]
) -> None:
    docker = tmp_path / "docker"
    docker.write_text(f'#!/bin/sh\nif [ $1 = image ]; then echo {shown}; else [ "$4" = app@sha256:1 ]; fi\n')
    docker.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert local_docker.repository_digests("app") == known
