"""The install script after a change of Python, with the real pip and small stand-ins for Kybern and its libraries."""

import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from tests.manual import ROOT

# Each new environment takes seconds.
pytestmark = pytest.mark.slow
# It takes the place of `sync`, and loses what pip has written.
POWER_CUT = """#!/bin/sh
[ "$1" = --file-system ] || exit 0
truncate --size=0 opt/lib/python3.1*/site-packages/kybern/__init__.py; kill $PPID
"""


def write_wheel(folder: Path, name: str, version: int, *requirements: str) -> None:
    info = f"{name}-{version}.dist-info"
    metadata = ["Metadata-Version: 2.1", f"Name: {name}", f"Version: {version}"]
    files = {
        f"{name}/__init__.py": f"def main():\n    import library\n    print({version})",
        f"{name}/share/constraints.txt": f"library=={version}",
        f"{info}/METADATA": "\n".join([*metadata, *(f"Requires-Dist: {each}" for each in requirements)]),
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any",
        f"{info}/entry_points.txt": f"[console_scripts]\n{name} = {name}:main",
        f"{info}/RECORD": "",
    }
    with zipfile.ZipFile(folder / f"{name}-{version}-py3-none-any.whl", "w") as wheel:
        for path, text in files.items():
            wheel.writestr(path, text)


def shell(host: Path, command: str, code: int = 0) -> str:
    variables = {"PATH": f"{host}:{os.defpath}", "KYBERN_PREFIX": f"{host}/opt", "KYBERN_UNITS": f"{host}/units"}
    variables |= {"PYTHON": sys.executable, "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": host.as_uri()}
    done = subprocess.run(
        ["bash", "-ec", command], cwd=host, env=variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture
def host(tmp_path: Path) -> Path:
    """A member of a cluster, whose version 1 was installed for a Python that is gone."""
    for version in (1, 2):
        write_wheel(tmp_path, "kybern", version, "library")
        write_wheel(tmp_path, "library", version)
    write_wheel(tmp_path, "dns_lexicon", 1, 'used-sdk>=1; extra == "used"', 'other-sdk; extra == "other"')
    write_wheel(tmp_path, "used_sdk", 1)
    script = (ROOT / "deploy/install.sh").read_text()
    (tmp_path / "install.sh").write_text(script.replace("/etc/kybern", f"{tmp_path}/etc"))
    shell(
        tmp_path,
        """echo 'echo 0' >id; touch sync; chmod +x id sync
        bash install.sh kybern-1-*.whl; opt/bin/pip install dns-lexicon used-sdk
        mkdir etc; touch etc/cluster.yaml
        mv opt/lib/python3.* opt/lib/python3.9; ln -sf /gone opt/bin/python""",
    )
    return tmp_path


def test_a_repair_keeps_the_versions_and_the_dns_library_and_can_be_repeated(host: Path) -> None:
    assert "would rebuild" in shell(host, "bash install.sh --repair --dry-run; test ! -e opt/bin/python")
    assert "cannot rebuild" in shell(host, "PIP_FIND_LINKS= bash install.sh --repair", code=1)
    shell(host, "bash install.sh --repair")
    assert shell(host, "for name in kybern library dns_lexicon used_sdk; do opt/bin/$name; done") == "1\n" * 4
    assert "nothing was done" in shell(host, "bash install.sh --repair")
    shell(host, "bash install.sh kybern-1-*.whl; test ! -e opt.previous; test ! -e opt/lib/python3.9")


def test_an_upgrade_saves_a_version_that_starts(host: Path) -> None:
    shell(host, "cp -a opt opt.previous; mkdir opt.previous/settings; bash install.sh kybern-2-*.whl")
    assert shell(host, "opt/bin/kybern; opt.previous/bin/python opt.previous/bin/kybern") == "2\n1\n"


def test_an_upgrade_goes_on_without_the_old_libraries_and_no_repair_undoes_it(host: Path) -> None:
    assert "no rollback" in shell(host, "rm library-1-*.whl; bash install.sh kybern-2-*.whl")
    shell(host, "test ! -e opt.previous; test ! -e opt/lib/python3.9; bash install.sh --repair")
    assert shell(host, "opt/bin/kybern") == "2\n"


def test_a_power_cut_in_a_repair_leaves_no_empty_files_and_no_rollback_to_the_old_python(host: Path) -> None:
    (host / "sync").write_text(POWER_CUT)
    shell(host, "cp -a opt opt.previous; mkdir opt.previous/settings")
    shell(host, "if bash install.sh --repair; then exit 1; fi; : >sync; bash install.sh --repair")
    assert shell(host, "test ! -e opt.previous; opt/bin/kybern") == "1\n"


def test_two_repairs_at_once_keep_a_library_that_is_later_than_its_pin(host: Path) -> None:
    shell(host, "cd opt/lib/python3.9/site-packages; mv library-1.dist-info Library-2.dist-info")
    said = shell(host, "bash install.sh --repair & bash install.sh --repair; wait $!")
    assert (said.count("==> rebuild"), shell(host, "opt/bin/kybern; opt/bin/library")) == (1, "1\n2\n")


def test_a_python_that_has_only_moved_needs_no_package_index(host: Path) -> None:
    shell(host, f"mv opt/lib/python3.9 opt/lib/python3.{sys.version_info.minor}; rm *.whl; bash install.sh --repair")
    assert shell(host, "opt/bin/kybern") == "1\n"
    assert "nothing was done" in shell(host, "TMPDIR=/missing bash install.sh --repair --dry-run")
