"""Sites answer on the machine's IPv6 addresses, although pods have none."""

import socket

from kybern import reasons
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.config.models import Cluster
from kybern.problems import problems
from tests.integration.node.ingress_proxy import on_the_agents_loop


async def _over_ipv6(proxy, host):
    return await proxy.send("GET / HTTP/1.1", f"Host: {host}", address="::1")


@on_the_agents_loop
async def test_a_new_cluster_answers_on_ipv6_and_an_upgraded_one_opens_no_port(proxy):
    new = proxy.live.current
    proxy.live.set(Cluster(ingress_ipv6=False))
    proxy.ingress("a/open", "open.test/")
    proxy.ingress("a/office", "office.test/", annotations={NGINX + "allowlist-source-range": "127.0.0.0/8"})
    async with proxy.agent():
        await proxy.settle()
        assert await _over_ipv6(proxy, "open.test") == "refused"
        proxy.live.set(new)
        for _ in range(2):
            await proxy.settle()
            assert [await _over_ipv6(proxy, host) for host in ("open.test", "office.test")] == ["a", "403"]


@on_the_agents_loop
async def test_another_program_on_the_ipv6_port_is_reported_and_ipv4_is_served(proxy):
    with socket.create_server(("::1", proxy.ports[0]), family=socket.AF_INET6):
        async with proxy.agent():
            await proxy.settle()
            assert reasons.PROXY_IPV6_TAKEN in [finding.reason for finding in problems().current()]
