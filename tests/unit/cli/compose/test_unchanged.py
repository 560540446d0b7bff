"""A service's stamp depends on the user's input for it, and not on the checkout's path or on other services."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from cli.compose.convert.conversion import convert
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.draft import unchanged
from cli.compose.load.project import LoadOptions, load

FILE = """
services:
  db: {image: a, env_file: env, secrets: [key, other], volumes: ["./conf:/conf:ro", "./run.sh:/run.sh:ro", "nas:/nas"]}
  web: {image: web}
secrets: {key: {file: key}, other: {external: true, name: one}}
volumes: {nas: {driver_opts: {type: nfs, o: addr=192.0.2.1, device: ":/a"}}}
"""


def source(folder: Path, edit: Callable[[Path], object]) -> str:
    (folder / "conf").mkdir(parents=True)
    for name, text in {"compose.yaml": FILE, "env": "A=1", "key": "k", "conf/a": "1", "run.sh": "true"}.items():
        (folder / name).write_text(text)
    edit(folder)
    project, settings = load(LoadOptions([folder / "compose.yaml"], name="shop")), ConvertOptions()
    return unchanged.stamps_of(project, settings, convert(project, settings))["db"].source


def replacing(old: str, new: str) -> Callable[[Path], object]:
    return lambda folder: (folder / "compose.yaml").write_text(FILE.replace(old, new))


@pytest.mark.parametrize(
    "edit",
    [
        lambda folder: (folder / "env").write_text("A=2"),
        lambda folder: (folder / "key").write_text("new"),
        lambda folder: (folder / "conf/a").write_text("2"),
        lambda folder: (folder / "conf/a").rename(folder / "conf/b"),
        lambda folder: (folder / "conf/empty").mkdir(),
        lambda folder: (folder / "run.sh").chmod(0o755),
        replacing("/conf:ro", "/etc/conf:ro"),
        replacing("name: one", "name: two"),
        replacing(":/a", ":/b"),
    ],
)
def test_an_edit_of_a_service_or_of_what_it_names_is_seen(tmp_path: Path, edit: Callable[[Path], object]) -> None:
    before = source(tmp_path / "here", replacing("image: web", "image: newer"))
    assert before == source(tmp_path / "there", lambda _: None) != source(tmp_path / "edited", edit)
