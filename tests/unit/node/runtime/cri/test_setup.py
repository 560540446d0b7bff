"""What the agent cleans up for a CRI runtime."""

from node.runtime.cri import setup


def test_only_a_sandboxes_own_emptied_cni_results_are_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(setup, "_CNI_RESULTS", tmp_path)
    files = {"kybern-a-eth0": b"", "cni-loopback-a-lo": b"\0\0", "other-a-eth1": b"{}", "kybern-b-eth0": b""}
    for name, data in files.items():
        (tmp_path / name).write_bytes(data)
    assert [setup.remove_emptied_results("a") for _ in range(2)] == [True, False]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["kybern-b-eth0", "other-a-eth1"]
