"""Runs `kybern init` in a folder, and tells which files a command has changed."""

from __future__ import annotations

from pathlib import Path

from cli.main import run


def init(folder: Path, *more: str) -> int:
    members = ["--member", "m1=192.168.1.11", "--member", "m2=192.168.1.12", "--member", "m3=192.168.1.13"]
    where = ["--dir", str(folder), "--data-dir", str(folder / "data")]
    return run(["init", "--name", "m1", "--address", "192.168.1.11", *members, *where, *more])


def contents(folder: Path) -> dict[str, bytes]:
    return {str(p.relative_to(folder)): p.read_bytes() for p in folder.rglob("*") if p.is_file()}


def changed(folder: Path, before: dict[str, bytes]) -> list[str]:
    return sorted(name for name, data in contents(folder).items() if before.get(name) != data)
