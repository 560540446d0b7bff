"""`kybern cluster` reaches a machine whose disk takes no more files."""

import pytest

from cli.cluster.fleet.connection.shell import Shell


@pytest.mark.needs("namespaces")
@pytest.mark.parametrize("options", ["size=4k", "nr_inodes=1", "ro"])
async def test_a_script_runs_on_a_machine_whose_disk_is_full_or_read_only(options: str) -> None:
    mounts = f"mount -t tmpfs -o {options} disk /tmp && mount --bind /tmp /var/tmp"
    shell = Shell("m1", ("unshare", "--mount", "sh", "-c", f'{mounts} && eval "$0"'))
    assert await shell.ask("echo here") == "here"
