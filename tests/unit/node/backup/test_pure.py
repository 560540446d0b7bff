"""restic's environment and errors, and where a container is frozen."""

from pathlib import Path

import pytest

from kybern.backups import restic
from kybern.backups.errors import BackupError, NoRepositoryError
from kybern.clock import SystemClock
from kybern.formats.trash import Removal
from kybern.pb.v1 import node_agent_pb2 as pb
from node.backup import directories, processes
from node.volumes.trash import Trash


def test_restic_gets_explicit_credentials_for_a_bucket_and_nothing_of_the_agents():
    repository = pb.BackupRepository(location="s3:https://s3.example.org/b", environment={"AWS_ACCESS_KEY_ID": "a"})
    inherited = {"AWS_SECRET_ACCESS_KEY": "the host's", "NOTIFY_SOCKET": "/run/x", "PATH": "/bin"}
    with pytest.raises(BackupError, match="AWS_SECRET_ACCESS_KEY"):
        restic.environment(repository, Path("/c"), inherited)
    repository.environment.update({"AWS_SECRET_ACCESS_KEY": "b", "LD_PRELOAD": "x"})
    variables = restic.environment(repository, Path("/c"), inherited)
    assert variables["AWS_SECRET_ACCESS_KEY"] == "b"
    assert not {"LD_PRELOAD", "NOTIFY_SOCKET"} & variables.keys()


@pytest.mark.parametrize(
    ("reason", "absent"),
    [
        ("stat /b/config: no such file or directory", True),
        ("Stat: The specified key does not exist.", True),
        ("Stat: The specified bucket does not exist", True),
        ("Stat: Access Denied.", False),
        ("stat /b/config: stale NFS file handle", False),
    ],
)
def test_only_a_destination_that_answers_counts_as_having_no_repository(reason, absent):
    error = restic.failure(f"Fatal: unable to open config file: {reason}\nIs there a repository at the location?\n")
    assert isinstance(error, NoRepositoryError) == absent


def test_restics_exit_code_decides_and_a_file_name_does_not():
    assert isinstance(restic.failure("Fatal: other words", 10), NoRepositoryError)
    assert str(restic.failure("Fatal: other words", 12)) == "wrong password"
    assert str(restic.failure("Fatal: cannot write /v/wrong password")).startswith("restic: cannot write")


@pytest.mark.parametrize(
    ("membership", "control"),
    [
        ("0::/kybern.slice/docker-abc.scope/init\n", "/cg/kybern.slice/docker-abc.scope/cgroup.freeze"),
        ("5:freezer:/k/abc\n0::/k/abc\n", "/cg/freezer/k/abc/freezer.state"),
        ("6:freezer:/\n0::/k/abc\n", "/cg/k/abc/cgroup.freeze"),
        ("0::/system.slice/kybern-node.service\n", None),
    ],
)
def test_the_freezer_is_the_containers_own(membership, control):
    freezer = processes.freezer_of(membership, "abc", Path("/cg"))
    assert (freezer and str(freezer.control)) == control


def test_a_link_in_a_snapshot_does_not_make_a_host_directory_a_volume(tmp_path):
    (tmp_path / "host/data").mkdir(parents=True)
    (directories.begin_restore(tmp_path / "new") / "volumes").symlink_to(tmp_path / "host")
    with pytest.raises(BackupError, match="does not hold"):
        directories.finish_restore(Trash(tmp_path, SystemClock()), tmp_path / "new", "/volumes/data", "id")
    directories.remove(Trash(tmp_path, SystemClock()), tmp_path / "new", "id", Removal.SURPLUS)
    assert [path.name for path in sorted(tmp_path.rglob("*"))] == ["host", "data"]


def test_a_restore_that_died_before_its_directory_had_an_identity_is_removed(tmp_path):
    directories.begin_restore(tmp_path / "new")
    (tmp_path / "new/rows").mkdir(parents=True)
    directories.remove(Trash(tmp_path, SystemClock()), tmp_path / "new", "id", Removal.SURPLUS)
    assert list(tmp_path.iterdir()) == []
