"""`etcdctl check perf`: a minute of its load, with more room than the other tests' group has."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from tests.conformance.store.group import ETCDCTL, three_members

PREFIX = "/etcdctl-check-perf/"
# Seconds; the load itself takes one minute.
TIMEOUT = 180.0


@pytest.mark.long
def test_the_load_of_check_perf_meets_no_error_and_is_cleaned_up(tmp_path: Path) -> None:
    """Whether it was quick enough is for the benchmark; a busy machine may be too slow."""
    with three_members(tmp_path, quota_bytes=1 << 30) as group:
        group.etcdctl("put", "kept", "1")
        words = ("check", "perf", "--load=s", "--auto-compact", "--auto-defrag", "--command-timeout=60s")
        done = subprocess.run(
            group.command(*words), env=ETCDCTL, capture_output=True, text=True, check=False, timeout=TIMEOUT
        )
        output = done.stdout + done.stderr
        assert re.search(r"(PASS: Throughput is|FAIL: Throughput too low:) [0-9]+ writes/s", output), output
        assert "error" not in output.lower(), output
        assert "Compacted" in output, output
        assert "Defragmented" in output, output
        assert group.etcdctl("get", "--prefix", PREFIX, "--keys-only") == ""
        assert group.etcdctl("get", "kept", "--print-value-only") == "1"
        revisions = {group.json("get", "kept", endpoints=[a])["header"]["revision"] for a in group.clients.values()}
        assert len(revisions) == 1
        # Thousands of writes have come of it.
        assert revisions.pop() > 1000
