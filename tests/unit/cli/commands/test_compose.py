"""The output of `kybern compose up`."""

from __future__ import annotations

from pathlib import Path

import pytest

from cli.compose.notes import Note, Weight
from cli.main import run
from cli.util.compose_project import format_notes


def test_strings_that_kubectl_would_misread_are_quoted(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "compose.yaml"
    file.write_text("name: shop\nservices: {db: {image: db, command: [Y, '1e3']}}\n")
    assert run(["compose", "-f", str(file), "up", "-o", "yaml"]) == 0
    assert {"- 'Y'", "- '1e3'"} <= {line.strip() for line in capsys.readouterr().out.splitlines()}


def test_manifests_have_no_service_without_its_mount_or_data(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "data/tables").mkdir(parents=True)
    (tmp_path / "compose.yaml").write_text("services: {db: {image: db, volumes: ['./data:/data', './db.conf:/conf']}}")
    command = ["compose", "-f", str(tmp_path), "up", "-o", "yaml"]
    assert (run(command), capsys.readouterr().out) == (1, "")
    assert run([*command, "--skip-mount", "db.conf"]) == 0
    out, err = capsys.readouterr()
    assert "claimName: folder-data" in out
    assert "kind: PersistentVolumeClaim" not in out
    assert "kybern volume import folder-data" in err
    for choice in ("data", "data=volume", "data=n1:relative", "date=data"):
        assert run([*command, "--mount", choice]) == 1
        assert capsys.readouterr().err.startswith("kybern: --mount")


def test_notes_fit_a_screen_with_the_most_serious_first() -> None:
    notes = [Note(service, f"key{number}", "differs") for number in range(100) for service in "ab"]
    lines = format_notes([*notes, Note("z", "volumes", "missing", Weight.BLOCKS)], complete=False).splitlines()
    assert lines[:4] == [
        "In the way:",
        "  z: volumes: missing",
        "Runs differently than under Compose:",
        "! a and b: key0: differs",
    ]
    assert lines[19:] == ["! 84 more, about key16, key17, key18, key19 and 80 more", "--all-notes shows 84 more notes."]


def test_notes_about_data_and_remarks_neither_hide_a_difference_nor_look_like_one() -> None:
    harmless = [Note(f"s{n}", "volumes", f"text {n}", w) for n in range(100) for w in (Weight.DATA, Weight.REMARK)]
    lines = format_notes([*harmless, Note("z", "cpuset", "differs")], complete=False).splitlines()
    assert [line for line in lines if line.startswith("!")] == ["! z: cpuset: differs"]
    assert (len(lines), lines[2]) == (21, "Data:")


def test_many_unset_variables_do_not_push_other_notes_off_the_screen() -> None:
    notes = [*(Note("", f"${{V{number}}}", "is not set") for number in range(100)), Note("db", "volumes", "empty")]
    lines = format_notes(notes, complete=False).splitlines()
    assert lines[1:] == ["! ${V0}, ${V1}, ${V2}, ${V3} and 96 more: is not set", "! db: volumes: empty"]
    assert "${V99}" in format_notes(notes)


def test_down_spells_a_project_name_as_up_does(monkeypatch: pytest.MonkeyPatch) -> None:
    projects: list[str] = []
    monkeypatch.setattr("cli.util.compose_selection.load_access", lambda *_: None)
    monkeypatch.setattr("cli.util.compose_project.run_with_client", lambda _, name, *__: projects.append(name))
    assert (run(["compose", "-p", "my_shop", "down"]), projects) == (0, ["my-shop"])
