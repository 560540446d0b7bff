"""The table of Protobuf fields, compared with the Go types in kubectl."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from kybern.api.data import generate
from kybern.api.data.go_types import FormatError, Program
from tests.integration.kubectl import find_kubectl

# Only kube-apiserver has these.
SERVER_GROUPS = ("apiextensions.", "apiregistration.")


def test_the_generator_reproduces_the_table_from_kubectl() -> None:
    kubectl = find_kubectl()
    assert kubectl is not None, "no kubectl: run `python -m lab.kubectl`"
    table, _ = generate.generate([Program(Path(kubectl).read_bytes())])
    text = generate.TABLE.read_text()
    committed = json.loads(text)
    assert table == {name: message for name, message in committed.items() if not name.startswith(SERVER_GROUPS)}
    assert generate.render(committed) == text


@pytest.mark.parametrize("data", [b"", b"#!/bin/sh\n", Path(sys.executable).read_bytes()], ids=["empty", "script", "c"])
def test_a_file_that_is_no_go_program_is_refused(data: bytes) -> None:
    with pytest.raises(FormatError):
        Program(data)
