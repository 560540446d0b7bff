"""The systemd units and the scripts beside them."""

from __future__ import annotations

import configparser
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

from kybern.daemon import EXIT_CONFIG

ROOT = Path(__file__).parents[3]
UNITS = sorted((ROOT / "deploy" / "systemd").glob("*.service"))
# What runs once a day, before a start, or for one connection, is no daemon.
HELPERS = ("kybern-renew", "kybern-repair", "kybern-address@", "kybern-reboot@")
DAEMONS = [unit for unit in UNITS if unit.stem not in HELPERS]
SCRIPTS = sorted([*ROOT.glob("deploy/*.sh"), *ROOT.glob("vagrant/*.sh")])


def service(unit: Path) -> configparser.SectionProxy:
    parser = configparser.ConfigParser(strict=False, interpolation=None)
    parser.read(unit)
    return parser["Service"]


def test_there_is_a_unit_for_every_daemon() -> None:
    scripts = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
    daemons = set(scripts) - {"kybern", "kybern-lab"}
    assert {u.stem for u in DAEMONS} == daemons


@pytest.mark.parametrize("unit", UNITS, ids=lambda u: u.stem)
@pytest.mark.slow
@pytest.mark.needs("systemd-analyze")
def test_systemd_analyze_accepts_the_units(unit: Path, tmp_path: Path) -> None:
    # The daemon is not installed here; systemd wants its program to be there.
    program = tmp_path / "bin" / Path(service(unit)["ExecStart"].split()[0]).name
    program.parent.mkdir()
    program.symlink_to("/bin/true")
    copy = tmp_path / unit.name
    copy.write_text(unit.read_text().replace("/opt/kybern/", f"{tmp_path}/"))
    command = ["systemd-analyze", "verify", "--man=no", "--recursive-errors=no", str(copy)]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr.strip()) == (0, "")


@pytest.mark.parametrize("unit", DAEMONS, ids=lambda u: u.stem)
def test_a_unit_fits_how_daemons_start_and_end(unit: Path) -> None:
    section = service(unit)
    name = unit.stem.removeprefix("kybern-")
    assert section["Type"] == "notify"
    assert int(section["WatchdogSec"]) > 0
    assert section["Restart"] == "on-failure"
    assert section["RestartPreventExitStatus"] == str(EXIT_CONFIG)
    assert section["ExecStart"] == f"/opt/kybern/bin/{unit.stem} --config /etc/kybern/{name}.yaml"


@pytest.mark.parametrize("unit", DAEMONS, ids=lambda u: u.stem)
@pytest.mark.slow
@pytest.mark.needs("systemctl")
def test_enabling_a_daemon_enables_the_renewal_of_certificates(unit: Path, tmp_path: Path) -> None:
    units = shutil.copytree(unit.parent, tmp_path / "etc/systemd/system")
    subprocess.run(["systemctl", "--root", tmp_path, "enable", unit.name], capture_output=True, check=True)
    assert (units / "timers.target.wants/kybern-renew.timer").is_symlink()


def test_units_name_documentation_that_the_package_brings() -> None:
    brought = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]["targets"]["wheel"]
    places = {f"file:///opt/kybern/{place}": ROOT / source for source, place in brought["shared-data"].items()}
    for unit in [*UNITS, *UNITS[0].parent.glob("*.timer")]:
        parser = configparser.ConfigParser(strict=False, interpolation=None)
        parser.read(unit)
        address = parser["Unit"]["Documentation"]
        place = next(place for place in places if address.startswith(place))
        assert Path(str(places[place]) + address.removeprefix(place)).is_file(), unit.name


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda s: s.name)
def test_scripts_are_programs_that_bash_can_read(script: Path) -> None:
    assert script.stat().st_mode & 0o111
    result = subprocess.run(["bash", "-n", str(script)], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stderr) == (0, "")


def test_scripts_refuse_options_that_they_do_not_know() -> None:
    result = subprocess.run([ROOT / "deploy/uninstall.sh", "--everything"], capture_output=True, text=True, check=False)
    assert result.returncode == 1
    assert result.stderr.startswith("uninstall.sh: ")
