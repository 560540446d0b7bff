"""What a machine without credentials can reach. docs/security.md has the same list."""

import contextlib
import http.client
import socket
import ssl

import pytest

from tests.lab.cluster.commands import on_host, shell
from tests.manual import typed

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

DNS = "10.96.0.10"
# The connection preface of HTTP/2, and empty settings.
H2_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"


def listening(cluster, host):
    """Protocol, address and port of each socket, except those on loopback and of the Ingress proxy."""
    sockets = set()
    for line in on_host(cluster, host, "ss -lntupH").stdout.splitlines():
        protocol, _, _, _, local, *_ = line.split()
        address, _, port = local.rpartition(":")
        address = address.strip("[]").removeprefix("::ffff:")
        if address not in ("127.0.0.1", "::1") and not ('"haproxy"' in line and port in ("80", "443")):
            sockets.add((protocol, address, int(port)))
    return sockets


def without_credentials():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def answers_over_tls(address, port):
    context = without_credentials()
    context.set_alpn_protocols(["h2"])
    with (
        socket.create_connection((address, port), 60) as connection,
        contextlib.suppress(ssl.SSLError, ConnectionError),
        context.wrap_socket(connection) as secured,
    ):
        secured.sendall(H2_PREFACE)
        return bool(secured.recv(1))
    return False


def open_paths(address, port, paths):
    def status(path):
        connection = http.client.HTTPSConnection(address, port, timeout=60, context=without_credentials())
        with contextlib.closing(connection):
            connection.request("GET", path)
            return connection.getresponse().status

    return [path for path in paths if status(path) != 401]


def test_masters_and_nodes_listen_only_on_the_documented_ports(cluster):
    master, node = (cluster.lab.subnet.host(name) for name in ("m1", "n1"))
    wireguard = [("udp", address, 51820) for address in ("0.0.0.0", "::")]
    health = [("tcp", address, 10256) for address in ("0.0.0.0", "::")]
    expected = {
        "m1": {("tcp", master, port) for port in (2379, 2380, 6443, 6444, 6445)},
        "n1": {("tcp", node, 10250), ("tcp", DNS, 10053), ("udp", DNS, 10053), *wireguard, *health},
    }

    def as_documented():
        assert {host: listening(cluster, host) for host in expected} == expected
        return True

    cluster.until(as_documented, "the sockets of earlier tests are closed")


def test_without_credentials_only_joining_health_version_and_the_dashboards_files_answer(cluster):
    master, node = (cluster.lab.subnet.host(name) for name in ("m1", "n1"))
    ports = [(master, 2379), (master, 2380), (master, 6444), (master, 6445), (node, 10250)]
    assert [port for address, port in ports if answers_over_tls(address, port)] == [6445]
    public = ["/healthz", "/livez", "/readyz", "/version", "/ui/"]
    others = ["/", "/api", "/apis", "/api/v1/nodes", "/openapi/v3", "/metrics", "/configz", "/openid/v1/jwks", "/v2/"]
    assert open_paths(master, 6443, public + others) == public
    assert open_paths(node, 10250, ["/healthz", "/metrics", "/configz", "/pods", "/stats/summary", "/logs/"]) == []


def test_a_new_cluster_is_closed_until_a_network_is_trusted_and_status_tells_when_all_are(cluster):
    """The master m1 is no node, so it stands for the stranger."""
    address = cluster.get("service/kubernetes")["spec"]["clusterIP"]

    def answers():
        return (
            on_host(
                cluster, "m1", f"curl --fail --insecure --silent --noproxy '*' --max-time 1 https://{address}/livez"
            ).returncode
            == 0
        )

    on_host(cluster, "m1", f"ip route add {address} via {cluster.lab.subnet.host('n1')}")
    try:
        assert shell(cluster, "kybern config get trusted_networks").stdout == "[]\n"
        shell(cluster, "kybern config set trusted_networks=0.0.0.0/0")
        cluster.until(answers, "the stranger gets an answer")
        shell(cluster, typed("kybern config set trusted_networks=192.168.1.0/24,10.8.0.7/32"))
        cluster.until(lambda: not answers(), "the stranger gets no answer")
    finally:
        on_host(cluster, "m1", f"ip route del {address}")
        shell(cluster, "kybern config unset trusted_networks")
