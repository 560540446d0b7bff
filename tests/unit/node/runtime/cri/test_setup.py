"""What the agent cleans up for a CRI runtime."""

from node.runtime.cri import setup


def test_only_a_sandboxes_own_emptied_cni_results_are_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(setup, "_CNI_RESULTS", tmp_path)
    files = {"kybern-a-eth0": b"", "cni-loopback-a-lo": b"\0\0", "other-a-eth1": b"{}", "kybern-b-eth0": b""}
    for name, data in files.items():
        (tmp_path / name).write_bytes(data)
    assert [setup.remove_emptied_results("a") for _ in range(2)] == [True, False]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["kybern-b-eth0", "other-a-eth1"]


def test_our_cni_files_are_restored_unless_that_would_hide_another_network(tmp_path):
    settings = setup.CriSettings("pause", tmp_path / "net.d", (tmp_path / "bin",))
    setup.prepare_network(settings)
    configuration, plugin = tmp_path / "net.d" / setup.CONFIGURATION, tmp_path / "bin" / setup.PLUGIN
    written = configuration.read_text()
    configuration.write_text("{")
    plugin.chmod(0o644)
    setup.restore_network(settings)
    assert (configuration.read_text(), plugin.stat().st_mode & 0o777) == (written, 0o755)
    configuration.rename(tmp_path / "net.d/10-other.conflist")
    setup.restore_network(settings)
    assert not configuration.exists()
