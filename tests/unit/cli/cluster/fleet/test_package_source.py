"""The source of an upgrade is never mistaken for a package on PyPI."""

from __future__ import annotations

import subprocess
from unittest.mock import Mock

import pytest

from cli.cluster.fleet.upgrades import package
from kybern.errors import UserError


@pytest.mark.parametrize("word", ["kybern", "latest", "0.5.0"])
def test_pip_never_gets_a_bare_word(word, monkeypatch, tmp_path):
    (tmp_path / "kybern").mkdir()
    monkeypatch.chdir(tmp_path)
    pip = Mock(return_value=Mock(returncode=1, stderr=""))
    monkeypatch.setattr(subprocess, "run", pip)
    with pytest.raises(UserError):
        package.build(word)
    assert [call.args[0][-1] for call in pip.call_args_list] == ([str(tmp_path / word)] if word == "kybern" else [])
