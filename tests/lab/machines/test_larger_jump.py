"""A cluster from before the last release is refused, and the printed commands take it through that release."""

from __future__ import annotations

import subprocess

import pytest

from tests.lab.machines import earlier, packages, sites
from tests.lab.machines.asking import containers
from tests.lab.machines.hosts import ROOT
from tests.lab.machines.laptop import HOME, USER, Laptop
from tests.lab.machines.released_laptop import cluster_of
from tests.lab.machines.team import shown
from tests.manual import session

pytestmark = [pytest.mark.lab, pytest.mark.history, pytest.mark.timeout(2400)]

PROJECT = """
services:
  db: {image: 'kybern/busybox:1', command: sleep 9000, restart: always, volumes: ['rows:/data']}
volumes: {rows: {}}
"""
RELEASED = "~/released/bin/python ~/released/bin/kybern"


def install_from_a_clone(laptop):
    laptop("rm -r .local")
    laptop.clone()
    subprocess.run(["git", "clone", "--quiet", "--bare", "--no-hardlinks", ROOT, laptop.home / ".git"], check=True)
    laptop.host(f"chown -R {USER}: ~{USER}/.git")
    laptop("git config core.bare false; git reset --quiet; pipx install .", timeout=900)


def test_a_larger_jump_changes_nothing_and_its_way_keeps_all_rows(tmp_path_factory):
    with cluster_of(earlier.TOO_OLD, tmp_path_factory) as site:
        laptop, m1, n1 = Laptop(site["laptop"]), site["m1"], site["n1"]
        for host in (m1, n1):
            sites.load_images(host)
        laptop(f"mkdir shop; cd shop; cat >compose.yaml <<'END'\n{PROJECT}\nEND")
        laptop(f"cd shop; {RELEASED} compose up --wait && {RELEASED} compose exec -T db sh -c 'seq 1000 >/data/rows'")
        released, running = m1("kybern --version"), containers(m1) + containers(n1)
        install_from_a_clone(laptop)

        assert "this client needs 0.6.0" in shown(laptop, "cd shop; kybern compose down --volumes", fails=True)
        for command in (f"kybern upgrade --here {packages.WHEEL}", f"deploy/install.sh {packages.WHEEL}"):
            assert "cannot upgrade from 0.5.0" in m1.run(f"{command} 2>&1").stdout
        _, _, *commands = shown(laptop, "kybern cluster upgrade", fails=True).strip().splitlines()
        assert m1("kybern --version") == n1("kybern --version") == released
        in_manual = session("docs/upgrade.md", "From an older release")
        assert [command.strip() for command in commands] == [
            command.replace("/home/ada/kybern", HOME) for command in in_manual
        ]
        # The last release asks for older libraries than those of the tests, and there is no index to get them from.
        laptop("echo 'no-deps = yes' >>.config/pip/pip.conf")
        for host in (m1, n1):
            host("echo 'no-deps = yes' >>/opt/kybern/pip.conf")
        for command in commands:
            shown(laptop, command.strip())

        assert m1("kybern --version") == n1("kybern --version") == laptop("kybern --version")
        shown(laptop, "cd shop; kybern compose up --wait")
        assert containers(m1) + containers(n1) == running
        assert laptop("cd shop; kybern compose exec -T db wc -l /data/rows").split()[0] == "1000"
        assert "upgrade kybern" in shown(laptop, f"cd shop; {RELEASED} compose up -d", fails=True)
