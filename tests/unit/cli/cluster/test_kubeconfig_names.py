"""kubectl reads YAML 1.1, in which a bare y or n is a boolean."""

import re

from cli.cluster.fleet.access import kubeconfig
from cli.cluster.users.tokens import kubeconfig_for
from kybern.client.kubeconfig import Access


def test_such_names_are_quoted(tmp_path):
    access = Access("https://192.0.2.1", cluster="y")
    kubeconfig.write(tmp_path / "config", {"current-context": "y", "contexts": [{"context": {"namespace": "n"}}]})
    for text in (kubeconfig_for("editor", "token", "n", access), (tmp_path / "config").read_text()):
        assert set(re.findall(r": ('?[yn]'?)$", text, re.MULTILINE)) == {"'y'", "'n'"}
