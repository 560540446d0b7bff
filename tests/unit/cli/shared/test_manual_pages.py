"""Messages name pages of the manual by a path that the user can open."""

import sys
import tomllib

from cli.shared import manual
from tests.manual import ROOT


def test_a_checkout_has_its_own_pages():
    assert manual.page("upgrade.md") == ROOT / "docs/upgrade.md"


def test_an_installed_client_names_the_copy_that_its_wheel_has_brought(tmp_path, monkeypatch):
    monkeypatch.setattr(manual, "CHECKOUT", tmp_path / "lib/python3/site-packages")
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    wheel = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]["targets"]["wheel"]
    assert manual.page("upgrade.md") == tmp_path / wheel["shared-data"]["docs"] / "upgrade.md"
