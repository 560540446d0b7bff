"""The limit on open files that a container gets."""

from __future__ import annotations

from pathlib import Path

import pytest

from node.runtime.interface import ContainerConfig, ProcessLimits
from node.runtime.open_files import with_raised_limit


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
    assert with_raised_limit(config, 7, tmp_path) == config
    (tmp_path / "7").mkdir()
    (tmp_path / "7/limits").write_text(f"Max processes   1024 2048 processes\nMax open files   {inherited} files\n")
    assert with_raised_limit(config, 7, tmp_path).process_limits == expected
