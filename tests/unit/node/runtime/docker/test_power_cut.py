"""Docker gives the exit code 255 to the containers that it finds dead after a power cut. A program may use it too."""

import pytest

from node.runtime.docker import config, convert

LABELS = {config.POD_UID: "u", config.POD_NAME: "p", config.POD_NAMESPACE: "default"}


@pytest.mark.parametrize(
    ("sandbox_code", "sandbox_end", "reason"),
    [(255, "12:00:01", "Unknown"), (0, "12:00:01", "Error"), (255, "12:05:00", "Error")],
)
def test_only_a_container_that_was_found_dead_with_its_sandbox_has_lost_power(sandbox_code, sandbox_end, reason):
    state = {"Status": "exited", "ExitCode": 255, "FinishedAt": "2026-01-01T12:00:00Z"}
    listed = convert.container({"Id": "c", "Created": "", "LogPath": "", "State": state, "Config": {"Labels": LABELS}})
    assert listed is not None
    assert convert.may_have_lost_power(listed)
    sandbox = {"State": {"ExitCode": sandbox_code, "FinishedAt": f"2026-01-01T{sandbox_end}Z"}}
    assert convert.after_power_cut(listed, sandbox).reason == reason
