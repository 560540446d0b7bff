"""A project is the same whether or not the path to its file has `..`."""

from unittest.mock import Mock

from cli.compose.load.project import LoadOptions, load
from cli.compose.observe.checkout import is_elsewhere
from kybern.api.records.compose.deploys import Origin


def test_a_folder_that_was_reached_through_its_neighbour_is_not_elsewhere(tmp_path):
    last = Mock(origin=Origin("laptop", "/srv/blog/../shop", (), None))
    assert not is_elsewhere(tmp_path, Origin("laptop", "/srv/shop", (), None), last)
    assert is_elsewhere(tmp_path, Origin("laptop", "/srv/blog", (), None), last)


def test_a_file_in_the_parent_folder_names_the_project_after_that_folder(tmp_path):
    (inner := tmp_path / "shop" / "src").mkdir(parents=True)
    (inner.parent / "compose.yaml").write_text("services: {web: {image: web}}")
    assert load(LoadOptions([inner / ".." / "compose.yaml"])).name == "shop"
