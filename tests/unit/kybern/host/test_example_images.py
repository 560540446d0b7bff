"""Which runtime gets the example images."""

from pathlib import Path

from kybern.host import example_images, installer


def test_they_go_to_the_runtime_of_the_node_also_beside_a_docker(tmp_path, monkeypatch) -> None:
    settings = tmp_path / "node.yaml"
    settings.write_text("runtime:\n  kind: cri\n  endpoint: unix:///run/containerd/containerd.sock\n")
    monkeypatch.setattr(installer, "_NODE_SETTINGS", settings)
    monkeypatch.setattr(Path, "exists", lambda _: True)
    sockets: list[Path] = []
    monkeypatch.setattr(example_images, "load_into", sockets.append)
    assert example_images.main([]) == 0
    assert sockets == [Path("/run/containerd/containerd.sock")]
