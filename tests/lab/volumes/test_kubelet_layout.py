"""The kubelet's layout with real mounts: what removing it must leave alone."""

import subprocess

import pytest

from kybern.linux import mount_points
from node.volumes.fs.mounts import LinuxMounter
from node.volumes.interface import VolumeError
from node.volumes.kubelet_layout import LOCAL, LOCAL_DEVICES, KubeletLayout

pytestmark = pytest.mark.lab


@pytest.fixture
def layout(tmp_path):
    for name in ("old", "new"):
        (tmp_path / name / "inner").mkdir(parents=True)
        (tmp_path / name / "rows").write_text(name)
    # Shared, as a host's root is.
    subprocess.run(["mount", "--bind", "--make-private", tmp_path, tmp_path], check=True)
    subprocess.run(["mount", "--make-shared", tmp_path], check=True)
    layout = KubeletLayout(tmp_path / "kubelet", LinuxMounter())
    layout.add("uid")
    yield layout
    LinuxMounter().unmount_below(tmp_path)


def test_a_place_follows_its_volume_and_goes_without_the_data_or_the_mounts_in_it(layout, tmp_path):
    shown = tmp_path / "kubelet/pods/uid" / LOCAL / "pv"
    for name in ("old", "old", "new"):
        layout.show("uid", f"{LOCAL}/pv", tmp_path / name)
        assert ((shown / "rows").read_text(), mount_points().count(shown)) == (name, 1)
    layout.show("uid", f"{LOCAL_DEVICES}/raw", tmp_path / "old/rows")
    LinuxMounter().mount_tmpfs(tmp_path / "new/inner", None, 0o755)
    layout.remove("uid")
    assert not list((tmp_path / "kubelet/pods").iterdir())
    assert [(tmp_path / name / "rows").read_text() for name in ("old", "new")] == ["old", "new"]
    assert tmp_path / "new/inner" in mount_points()


def test_a_drivers_volume_stays_and_a_failure_leaves_no_empty_directory(layout, tmp_path):
    with pytest.raises(VolumeError):
        layout.show("uid", f"{LOCAL}/pv", tmp_path / "missing")
    assert not list(tmp_path.glob("kubelet/pods/uid/volumes/*/pv"))
    published = tmp_path / "kubelet/pods/uid/volumes/kubernetes.io~csi/pv/mount"
    published.mkdir(parents=True)
    LinuxMounter().bind(tmp_path / "old", published)
    layout.remove("uid")
    assert (published / "rows").read_text() == "old"
