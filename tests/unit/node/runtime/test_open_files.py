"""The limit on open files that a container gets."""

from __future__ import annotations

from pathlib import Path

import pytest

from kybern.bootstrap.cluster_file import parse_settings
from node.agent.containers import docker_defaults
from node.runtime.interface import ContainerConfig, ContainerSecurityContext, ProcessLimits
from node.runtime.open_files import with_usable_limit


@pytest.mark.parametrize(
    ("inherited", "asked", "expected"),
    [
        ("1024 524288", None, ProcessLimits({"nofile": (524288, 524288)})),
        ("1024 1073741816", ProcessLimits(max_pids=9), ProcessLimits({"nofile": (1048576, 1073741816)}, 9)),
        ("1024 524288", ProcessLimits({"nofile": (5, 6)}), ProcessLimits({"nofile": (5, 6)})),
        ("4096 524288", None, None),
    ],
)
def test_only_an_inherited_soft_limit_of_1024_is_raised(
    tmp_path: Path, inherited: str, asked: ProcessLimits | None, expected: ProcessLimits | None
) -> None:
    config = ContainerConfig(name="main", image="image", process_limits=asked)
    assert with_usable_limit(config, 7, tmp_path) == config
    (tmp_path / "7").mkdir()
    (tmp_path / "7/limits").write_text(f"Max processes   1024 2048 processes\nMax open files   {inherited} files\n")
    assert with_usable_limit(config, 7, tmp_path).process_limits == expected


@pytest.mark.parametrize(
    ("confinement", "inherited", "expected"),
    [
        ("docker", "1073741816 1073741816", ProcessLimits({"nofile": (1048576, 1048576)})),
        ("docker", "1024 1073741816", ProcessLimits({"nofile": (1048576, 1048576)})),
        ("docker", "4096 1073741816", ProcessLimits({"nofile": (4096, 1048576)})),
        ("docker", "1048576 1048576", None),
        ("runtime", "1073741816 1073741816", None),
    ],
)
def test_a_confined_container_inherits_at_most_a_million(
    tmp_path: Path, confinement: str, inherited: str, expected: ProcessLimits | None
) -> None:
    cluster = parse_settings([f"pod_confinement={confinement}"])
    security = docker_defaults.for_container(ContainerSecurityContext(), cluster)
    (tmp_path / "7").mkdir()
    (tmp_path / "7/limits").write_text(f"Max open files   {inherited} files\n")
    config = ContainerConfig(name="main", image="image", security=security)
    assert with_usable_limit(config, 7, tmp_path).process_limits == expected
