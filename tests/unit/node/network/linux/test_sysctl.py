"""Kernel settings, in a folder that stands for /proc/sys."""

import pytest

from node.network.linux import sysctl


@pytest.mark.parametrize(("before", "after"), [("60", "3600"), ("7200", "7200"), (None, None)])
def test_the_close_wait_timeout_is_only_raised_and_only_where_conntrack_is_loaded(tmp_path, before, after):
    timeout = tmp_path / "net/netfilter/nf_conntrack_tcp_timeout_close_wait"
    for path in (timeout, *(tmp_path / name for name in sysctl.SETTINGS)):
        path.parent.mkdir(parents=True, exist_ok=True)
        if path != timeout or before:
            path.write_text(before or "")
    sysctl.apply(tmp_path)
    assert (timeout.read_text() if timeout.exists() else None) == after
