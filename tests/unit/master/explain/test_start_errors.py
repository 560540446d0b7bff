"""crun words a program that cannot start differently from runc."""

import pytest

from kybern.api.types import Container
from kybern.findings import Ref
from master.explain.kinds.containers import _not_started


@pytest.mark.parametrize(
    ("message", "cause"),
    [
        ("executable file `/serve` not found: No such file or directory", "Image app has no program /serve."),
        ("the path `/serve` exists but it is not executable", "/serve in image app is not executable."),
    ],
)
def test_cruns_start_errors_name_the_program(message, cause):
    assert _not_started(Container(name="main", image="app"), message, Ref("Pod", "web")).cause == cause
