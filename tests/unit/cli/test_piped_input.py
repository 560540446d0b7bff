"""Input that is piped into `kybern cluster exec` is passed on, left alone or refused, but never dropped unasked."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from cli.util import piped_input
from cli.util.piped_input import read_input
from kybern.errors import UserError


@pytest.fixture(params=["pipe", "file"])
def waiting(request, monkeypatch, tmp_path):
    reading, writing = os.pipe() if request.param == "pipe" else (tmp_path / "input",) * 2
    with open(writing, "wb") as file:  # noqa: PTH123 - it may be a descriptor
        file.write(b"text\n")
    with open(reading) as file:  # noqa: PTH123
        monkeypatch.setattr(sys, "stdin", file)
        yield


@pytest.mark.usefixtures("waiting")
def test_waiting_input_is_read_only_when_the_user_says_so():
    with pytest.raises(UserError, match="there is input"):
        read_input(None)
    assert read_input(passes_on=False) == b""
    assert read_input(passes_on=True) == b"text\n"


@pytest.mark.usefixtures("waiting")
def test_too_long_an_input_is_refused_and_not_cut(monkeypatch):
    monkeypatch.setattr(piped_input, "MAX_INPUT_BYTES", 4)
    with pytest.raises(UserError, match="the input is longer than"):
        read_input(passes_on=True)


def test_an_idle_pipe_a_terminal_and_dev_null_need_no_option(monkeypatch):
    (reading, writing), (keyboard, terminal) = os.pipe(), os.openpty()
    with os.fdopen(writing, "w"), os.fdopen(keyboard, "w") as keys:
        print("typed ahead", file=keys, flush=True)
        for source in (os.fdopen(reading), os.fdopen(terminal), Path(os.devnull).open()):  # noqa: SIM115
            with source:
                monkeypatch.setattr(sys, "stdin", source)
                assert read_input(None) == b""
