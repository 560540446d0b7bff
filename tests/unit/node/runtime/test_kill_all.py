"""Which containers' processes `kill_all` looks for."""

from node.runtime import processes


def test_only_a_whole_id_selects_processes(monkeypatch):
    asked, whole = set(), "ab" * 32
    monkeypatch.setattr(processes, "kill_member", lambda _, container_id: asked.add(container_id))
    processes.kill_all(["", "c", whole[:12], whole])
    assert asked == {whole}
