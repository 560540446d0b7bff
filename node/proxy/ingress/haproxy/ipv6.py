"""Finds out whether the proxy can listen on IPv6. HAProxy would refuse its whole configuration otherwise."""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable

from kybern import reasons
from kybern.config.models import Cluster
from kybern.problems import problems
from node.findings import on_node, warning


def listens(cluster: Cluster, ports: Iterable[int]) -> bool:
    """Whether IPv6 is asked for and possible. A port that another program has is reported."""
    wanted = cluster.ingress_ipv6 or bool(cluster.pod_cidr_v6)
    for port in ports if wanted else ():
        try:
            _try_binding(port)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                cause = f"Sites answer on IPv4 only, because another program listens on port {port} of IPv6."
                step = on_node("find that program", f"sudo ss -6tlnp sport = :{port}")
                problems().report(warning(reasons.PROXY_IPV6_TAKEN, cause, step))
            return False
    problems().resolve(reasons.PROXY_IPV6_TAKEN)
    return wanted


def _try_binding(port: int) -> None:
    """With HAProxy's own options, a running HAProxy is not in the way."""
    with socket.socket(socket.AF_INET6) as probe:
        probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        probe.bind(("::", port))
