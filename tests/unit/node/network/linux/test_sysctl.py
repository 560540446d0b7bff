"""Kernel settings, in a folder that stands for /proc/sys."""

import pytest

from node.network.linux import sysctl


@pytest.fixture
def root(tmp_path):
    links = (f"net/ipv4/conf/{link}/forwarding" for link in ("lo", "kyb0", "kyb-wg", "eth0.5", "management"))
    for path in (tmp_path / name for name in (*sysctl.SETTINGS, *links)):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("0")
    return tmp_path


@pytest.mark.parametrize(("before", "after"), [("60", "3600"), ("7200", "7200"), (None, None)])
def test_the_close_wait_timeout_is_only_raised_and_only_where_conntrack_is_loaded(root, before, after):
    timeout = root / "net/netfilter/nf_conntrack_tcp_timeout_close_wait"
    if before:
        timeout.parent.mkdir()
        timeout.write_text(before)
    sysctl.apply("", root)
    assert (timeout.read_text() if timeout.exists() else None) == after


def test_forwarding_is_switched_on_again_for_the_links_that_pods_need_and_no_other(root):
    sysctl.apply("eth0.5", root)
    forwarding = {path.parent.name for path in root.glob("net/ipv4/conf/*/forwarding") if path.read_text() == "1"}
    assert forwarding == {"lo", "kyb0", "kyb-wg", "eth0.5"}
