"""Data folders of a project that has run on another machine, through a Docker context or DOCKER_HOST."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.compose.cluster.state import State
from cli.compose.notes import Note, Weight
from cli.compose.observe.claim_sources import plan_copies
from tests.unit.cli.compose.projects import fake_docker, project, write

NEW = State("shop", {}, {})
FAR = "ssh://ann@far.example.org"


def engine(folder: Path, monkeypatch: pytest.MonkeyPatch, address: str, mounted: str = "data") -> None:
    """A context's engine, with a stopped container that has a folder of the project."""
    fake_docker(folder, monkeypatch, {"Source": f"{folder}/{mounted}", "Destination": "/var/my db", "RW": True})
    docker = folder / "bin/docker"
    script = docker.read_text().replace('"running": true', '"running": false')
    docker.write_text(script.replace("esac", f"context) echo '{address}';; esac"))
    monkeypatch.delenv("DOCKER_HOST", raising=False)


def notes(folder: Path, state: State = NEW, *, with_data: bool = True) -> list[Note]:
    return plan_copies(project(folder, "./data:/a"), state, with_data=with_data)[1]


@pytest.mark.parametrize("address", [FAR, "tcp://192.0.2.7:2376"])
@pytest.mark.parametrize("files", [[], ["data/.gitkeep"]])
def test_a_service_does_not_start_empty_while_its_data_is_on_the_engines_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, address: str, files: list[str]
) -> None:
    write(tmp_path, *files)
    engine(tmp_path, monkeypatch, address)
    (note,) = notes(tmp_path)
    assert note.weight is Weight.BLOCKS
    assert f"Docker at {address}" in note.text
    assert "docker cp 'old:/var/my db/.' - | kybern volume import shop/folder-data -" in note.text
    assert not notes(tmp_path, with_data=False)
    assert not notes(tmp_path, State("shop", {}, {"folder-data": {"metadata": {}, "spec": {"volumeName": "v"}}}))


@pytest.mark.parametrize(("files", "mounted"), [(["data/row"], "data"), ([], "other"), ([], ".")])
def test_a_folder_with_files_here_or_without_a_container_there_gets_a_note(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, files: list[str], mounted: str
) -> None:
    write(tmp_path, *files)
    engine(tmp_path, monkeypatch, FAR, mounted)
    (note,) = notes(tmp_path)
    assert note.weight == Weight.DATA
    assert "./data of that machine is not copied" in note.text


@pytest.mark.parametrize(
    "address", ["unix:///run/docker.sock", "tcp://127.0.0.1:2375", "tcp://[::1]:2375", "ssh://localhost", "tcp://[", ""]
)
def test_an_engine_on_this_computer_has_the_same_folders(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, address: str
) -> None:
    engine(tmp_path, monkeypatch, address)
    assert not notes(tmp_path)
