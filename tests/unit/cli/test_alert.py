"""`kybern alert silence` refuses a mistake before it asks a master."""

import pytest

from cli.main import run


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ([], "name an object, a --namespace or a --reason"),
        (["--all", "-n", "shop"], "give --all alone"),
        (["web"], "names no object"),
        (["deplyoment/web"], "did you mean deployment?"),
        (["--all", "--for", "soon"], "must be a time such as"),
        (["--all", "--for", "400d"], "from a second to a year"),
        (["--reason", "Node Lost"], "must be one word"),
    ],
)
def test_a_wrong_silence_is_refused(arguments, error, capsys, tmp_path):
    assert run(["alert", "silence", *arguments, "--kubeconfig", str(tmp_path / "absent")]) == 1
    assert error in capsys.readouterr().err
