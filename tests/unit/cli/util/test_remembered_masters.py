"""The folder in which commands remember the masters of clusters is bounded."""

from __future__ import annotations

import os

from cli.util import kubeconfig
from kybern.client._failover import KnownCluster
from kybern.client.kubeconfig import Access


def test_the_clusters_that_were_used_longest_ago_are_forgotten(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(kubeconfig, "MAX_REMEMBERED_CLUSTERS", 2)

    def command(server, learns=()):
        for file in tmp_path.glob("kybern/masters/*"):
            os.utime(file, (0, file.stat().st_mtime - 60))
        known = KnownCluster(server)
        kubeconfig._remember_masters(Access(server), known)
        if learns:
            known.restore_id, known.learned = "", learns
            known.on_learn()
        return known.learned

    command("https://a", ("https://a2",))
    command("https://b", ("https://b2",))
    command("https://a")
    command("https://c", ("https://c2",))
    assert [command(f"https://{name}") for name in "abc"] == [("https://a2",), (), ("https://c2",)]


def test_only_the_caches_own_files_are_deleted_and_no_other_entry_lifts_its_bound(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(kubeconfig, "MAX_REMEMBERED_CLUSTERS", 2)
    (folder := tmp_path / "kybern/masters").mkdir(parents=True)
    (folder / "notes.txt").touch()
    (folder / ("0" * 32)).mkdir()
    (folder / ("1" * 32)).symlink_to("nowhere")
    for digit in "234":
        (folder / (digit * 32)).touch()
        os.utime(folder / (digit * 32), (0, 2**32 + int(digit)))
    known = KnownCluster("https://a")
    kubeconfig._remember_masters(Access("https://a"), known)
    known.restore_id, known.learned = "", ("https://a2",)
    known.on_learn()
    kubeconfig._remember_masters(Access("https://a"), again := KnownCluster("https://a"))
    assert again.learned == ("https://a2",)
    assert [digit for digit in "1234" if os.path.lexists(folder / (digit * 32))] == ["4"]
    assert (folder / "notes.txt").exists()
