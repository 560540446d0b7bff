"""A server with PostgreSQL and an Ingress goes through a real upgrade from Debian 12 to 13 (docs/upgrade-system.md)."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import subprocess
import zipfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.machines import earlier, packages, stand_ins, two_debians
from tests.lab.machines.hosts import Host, hosts, make_key, wait_for
from tests.lab.machines.laptop import Laptop
from tests.lab.machines.team import PATIENT, shown
from tests.manual import session, typed

pytestmark = [
    pytest.mark.lab,
    pytest.mark.long,
    pytest.mark.needs("mmdebstrap", "dpkg-scanpackages"),
    pytest.mark.timeout(3600),
]

ADDRESSES = {"outside": "192.168.1.1", "m1": "192.168.1.11", "laptop": "192.168.1.2"}
VISIT = f"curl --silent --fail --max-time 20 --header 'Host: guestbook.example.org' http://{ADDRESSES['m1']}/"
ROWS = 5000
FIXED = "3.999"
# Debian's own configuration stays unedited, as on a real server.
# A host may be unable to lower OOM scores, and has no cgroup controllers if this machine uses cgroup v1.
CONTAINERD = """[Service]
ExecStartPre=cp /etc/containerd/config.toml /run/c.toml
ExecStartPre=sed -i -e '/v1.cri.]/a restrict_oom_score_adj = true' -e '/v1.cri.]/a disable_cgroup = true' /run/c.toml
ExecStart=
ExecStart=/usr/bin/containerd --config /run/c.toml --root /var/lib/docker/containerd
"""


@contextlib.contextmanager
def booted(folder: Path, source: Path) -> Iterator[tuple[Laptop, Host]]:
    key = make_key(folder)
    (folder / "hosts").mkdir()
    with hosts(folder / "hosts", ADDRESSES, source, two_debians.system()) as site:
        laptop, m1 = Laptop(site["laptop"]), site["m1"]
        laptop.set_up(key)
        laptop("echo 'StrictHostKeyChecking accept-new' >.ssh/config; python3 -m venv .local")
        m1("mkdir -p /root/.ssh /etc/systemd/system/containerd.service.d")
        shutil.copy(f"{key}.pub", m1.root / "root/.ssh/authorized_keys")
        (m1.root / "etc/systemd/system/containerd.service.d/test.conf").write_text(CONTAINERD)
        m1("systemctl enable --now ssh && systemctl restart containerd")
        yield laptop, m1


def install_client(laptop: Laptop, wheel: Path) -> None:
    shutil.copy(wheel, laptop.home)
    laptop(f"pip -qq uninstall --yes kybern; pip -q install --no-compile {wheel.name}")


def start_guest_book(laptop: Laptop) -> None:
    shown(laptop, f"kybern cluster up root@{ADDRESSES['m1']} --runtime containerd {PATIENT}")
    for archive in (stand_ins.postgres(), stand_ins.guest_book()):
        (laptop.home / "image.tar").write_bytes(archive)
        laptop("kybern image push --archive image.tar")
    laptop("kubectl apply --filename examples/tutorial/guestbook.yaml")
    laptop.wait_until(VISIT)
    insert = f"INSERT INTO entries (text) SELECT generate_series(1, {ROWS})"
    laptop(f"kubectl exec db-0 -- psql --username=postgres --command='{insert}'")


def assert_has_all_rows(laptop: Laptop) -> None:
    laptop.wait_until(f"{VISIT} --output page")
    assert laptop("tail -n +2 page").split() == [str(row + 1) for row in range(ROWS)]


def committed(source: Path, date: str) -> Path:
    """The wheel of a new commit in a copy of the checkout."""
    git = ["git", "-C", str(source), "-c", "user.name=test", "-c", "user.email="]
    for words in ("init -q", "add .", "commit -qm test"):
        subprocess.run([*git, *words.split()], env=os.environ | {"GIT_COMMITTER_DATE": f"{date}T00:00:00Z"}, check=True)
    return packages.build(source)


def take_library_fix(laptop: Laptop, m1: Host) -> None:
    """The steps of docs/upgrade.md, for a copy of idna with a later version."""
    pinned = next((m1.root / two_debians.WHEELS).glob("idna-*.whl"))
    version = pinned.name.split("-")[1]
    with (
        zipfile.ZipFile(pinned) as old,
        zipfile.ZipFile(pinned.with_name(pinned.name.replace(version, FIXED)), "w") as new,
    ):
        for name in old.namelist():
            new.writestr(name.replace(version, FIXED), old.read(name).replace(version.encode(), FIXED.encode()))
    pins = m1.source / "constraints.txt"
    pins.write_text(pins.read_text().replace(f"idna=={version}", f"idna=={FIXED}"))
    install_client(laptop, committed(m1.source, "2026-01-02"))
    shown(laptop, typed("kybern cluster upgrade"))
    assert_has_library_fix(laptop)


def assert_has_library_fix(laptop: Laptop) -> None:
    assert re.search(rf"idna +{FIXED}", laptop(typed("kybern cluster exec m1 -- /opt/kybern/bin/python -m pip list")))


def upgrade_debian(laptop: Laptop, m1: Host) -> None:
    for command in session("docs/upgrade-system.md", "From Debian 12 to 13"):
        shown(laptop, command)
    m1("NEEDRESTART_SUSPEND=1 apt-get -y autoremove --purge")
    versions = m1("python3 --version; haproxy -v; containerd --version; test ! -e /usr/bin/python3.11")
    assert all(version in versions for version in ("Python 3.13", "version 3.0", " 1.7."))
    assert_has_all_rows(laptop)


def reboot(laptop: Laptop, m1: Host) -> None:
    laptop(typed("kybern cluster exec m1 -- systemd-run --on-active=3 systemctl reboot"))
    # With --keep-unit, systemd-nspawn ends instead of booting again.
    wait_for(lambda: m1.process is not None and m1.process.poll() is not None)
    m1.switch_off()
    m1.switch_on()
    m1.wait_until("systemctl is-active ssh")


def comes_back_once_the_index_answers(laptop: Laptop, m1: Host) -> None:
    m1(f"mv /{two_debians.WHEELS} /srv/away")
    reboot(laptop, m1)
    laptop.wait_until(typed("kybern cluster logs m1") + " | grep 'cannot rebuild /opt/kybern for the new Python'")
    assert "its Python has changed" in shown(laptop, "kybern cluster status", fails=True)
    m1(f"mv /srv/away /{two_debians.WHEELS}")
    assert_has_all_rows(laptop)
    laptop.wait_until(typed("kybern cluster status"))


def is_repaired_by_up(laptop: Laptop) -> None:
    for command in ("status", "destroy --dry-run", "exec m1 -- kybern status"):
        assert "cannot start: kybern cluster up" in shown(laptop, f"kybern cluster {command}", fails=True)
    shown(laptop, typed("kybern cluster up"))
    assert_has_all_rows(laptop)
    laptop.wait_until("kybern cluster status")


def test_a_server_comes_back_by_itself_and_keeps_a_library_fix(tmp_path: Path) -> None:
    source = packages.checkout(tmp_path / "checkout")
    with booted(tmp_path, source) as (laptop, m1):
        install_client(laptop, committed(source, "2026-01-01"))
        start_guest_book(laptop)
        take_library_fix(laptop, m1)
        upgrade_debian(laptop, m1)
        comes_back_once_the_index_answers(laptop, m1)
        assert_has_library_fix(laptop)


@pytest.mark.history
def test_one_command_repairs_a_broken_server_of_the_last_release(tmp_path: Path) -> None:
    source = packages.checkout(tmp_path / "checkout")
    (tmp_path / "released").mkdir()
    with booted(tmp_path, source) as (laptop, m1):
        install_client(laptop, earlier.wheel(earlier.LATEST, tmp_path / "released"))
        start_guest_book(laptop)
        released = m1("kybern --version")
        upgrade_debian(laptop, m1)
        reboot(laptop, m1)
        install_client(laptop, packages.build(source))
        is_repaired_by_up(laptop)
        assert m1("kybern --version") == released
