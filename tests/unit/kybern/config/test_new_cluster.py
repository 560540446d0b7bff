"""The product, the reference and the rigs agree on a new cluster's settings."""

import ast

from docs.generate import configuration_page
from kybern.bootstrap.cluster_file import parse_settings
from kybern.config.models import Cluster
from kybern.config.new_cluster import NEW_SETTINGS, new_cluster
from tests.manual import ROOT


def test_init_differs_from_an_upgrade_in_the_table_alone():
    made, upgraded = parse_settings([]), Cluster()
    assert made == new_cluster()
    assert {name for name in Cluster.__annotations__ if getattr(made, name) != getattr(upgraded, name)} == {
        *NEW_SETTINGS
    }


def test_the_reference_gives_a_new_clusters_default_first():
    (row,) = (line for line in configuration_page().splitlines() if line.startswith("| `volume_backup_pause`"))
    assert '| `"auto"`; if the file lacks it, `"never"` |' in row


def test_no_integration_test_gets_an_upgraded_cluster_without_asking():
    sources = {path: path.read_text() for path in (ROOT / "tests/integration").rglob("*.py")}
    unasked = [
        f"{path}:{call.lineno}"
        for path, source in sources.items()
        if "ApiServer(" in source
        for call in ast.walk(ast.parse(source))
        if isinstance(call, ast.Call) and ast.unparse(call.func) == "ApiServer"
        if all(keyword.arg != "cluster" for keyword in call.keywords)
    ]
    assert unasked == [], "pass cluster=new_cluster(), or cluster=Cluster() for an upgraded one"
