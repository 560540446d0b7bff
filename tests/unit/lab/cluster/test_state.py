"""Opening a lab by its name."""

import pytest

from lab.cluster.state import open_lab
from lab.errors import LabError
from lab.host.names import DEFAULT, Names


@pytest.mark.parametrize(("name", "command"), [(DEFAULT, "kybern-lab up"), ("other", "kybern-lab up --name other")])
def test_the_advice_for_a_lab_that_is_down_names_that_lab(name, command, tmp_path, monkeypatch):
    monkeypatch.setenv("KYBERN_HOME", str(tmp_path))
    with pytest.raises(LabError) as refusal:
        open_lab(Names(name))
    assert f"`{command}`" in refusal.value.hint
