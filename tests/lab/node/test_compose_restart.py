"""A Compose container keeps its files when it restarts, and runs its hooks as under Docker Compose."""

import pytest

from lab.cluster import faults
from tests.lab.cluster.commands import shell
from tests.lab.node.nodes import NODE
from tests.waiting import eventually

FILE = """
name: notes
services:
  app:
    image: kybern/busybox:1
    command: [sh, -c, "trap 'exit 3' TERM; echo start >>/tmp/log; sleep 3600 & wait"]
    restart: always
    user: "1000"
    environment: {WHO: service}
    post_start:
      - command: [sh, -c, 'echo "$$(id -u):$$(id -g):$$WHO:$$PWD" >>/hooks']
        user: "0:5"
        environment: {WHO: hook}
        working_dir: /etc
      - command: [sh, -c, 'rm -f /bin/sed; echo second >>/hooks']
        user: "0"
    pre_stop:
      - {command: [sh, -c, 'echo "stop:$$(id -u):$$WHO" >>/hooks'], user: "0"}
"""
HOOKS = "0:5:hook:/etc second"


@pytest.mark.timeout(600)
def test_files_outlive_a_crash_a_restart_and_a_reboot_and_hooks_run_only_for_commands(node, tmp_path):
    def compose(line, *, check=True):
        return " ".join(shell(node, f"kybern compose -f {tmp_path} {line}", check=check).stdout.split())

    def files_after(starts):
        eventually(
            lambda: compose("exec -T app cat /tmp/log", check=False) == " ".join(["start"] * starts), timeout=120
        )
        compose("up --wait")
        return compose("exec -T app sh -c 'cat /hooks; ls /bin/sed 2>/dev/null; true'")

    (tmp_path / "compose.yaml").write_text(FILE)
    try:
        compose("up --wait --no-data")
        assert files_after(1) == HOOKS
        compose("exec -T app kill 1", check=False)
        assert files_after(2) == HOOKS
        assert "app restarted" in compose("restart")
        assert files_after(3) == f"{HOOKS} stop:0:service {HOOKS}"
        faults.power_off(node.lab, NODE)
        faults.power_on(node.lab, NODE)
        assert files_after(4) == f"{HOOKS} stop:0:service {HOOKS}"
    finally:
        compose("down")
