"""`kybern examples`."""

import os
import shutil

import pytest

from cli.commands.examples import examples
from kybern.errors import UserError
from kybern.host import package_data


def test_scripts_can_be_run_although_the_installation_has_lost_their_mode(tmp_path, monkeypatch):
    installed = shutil.copytree(package_data.example().parent, tmp_path / "installed", copy_function=shutil.copyfile)
    monkeypatch.setattr(package_data, "example", lambda: installed / "hello.yaml")
    examples(tmp_path / "new")
    assert os.access(tmp_path / "new/tutorial/www/cgi-bin/index.cgi", os.X_OK)
    assert (tmp_path / "new/tutorial/guestbook.yaml").read_text() == (installed / "tutorial/guestbook.yaml").read_text()


def test_a_folder_that_exists_is_left_alone(tmp_path):
    (tmp_path / "hello.yaml").write_text("mine")
    with pytest.raises(UserError, match="exists already"):
        examples(tmp_path)
    assert [(file.name, file.read_text()) for file in tmp_path.iterdir()] == [("hello.yaml", "mine")]
