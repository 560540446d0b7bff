"""What the commands say about a published port that the host's firewall closes."""

from __future__ import annotations

import asyncio

import pytest

from cli.shared import published_ports
from kybern.client.kubeconfig import read_access
from kybern.client.objects import ObjectsClient
from kybern.findings import Finding
from tests.lab.cluster.commands import kybern_json, on_host, shell
from tests.lab.node.nodes import NODE, OneNode, document, pod_spec

_DENY = "INPUT -p tcp --dport 7000:7001 -j DROP"


@pytest.mark.needs("curl")
def test_the_command_that_up_and_why_print_opens_the_port(node: OneNode) -> None:
    async def obstacles() -> list[Finding]:
        async with ObjectsClient(read_access([node.lab.kubeconfig])) as api:
            return await published_ports.obstacles(api, "default", "app=closed")

    def page(port: int) -> str:
        url = f"http://{node.lab.subnet.host(NODE)}:{port}/"
        return str(shell(node, f"curl -s -m 1 --noproxy '*' {url}", check=False).stdout)

    serve = "mkdir /tmp/w; echo open >/tmp/w/index.html; exec busybox httpd -f -p 8080 -h /tmp/w"
    spec = pod_spec(serve, {"ports": [{"containerPort": 8080, "hostPort": 7001}]}, terminationGracePeriodSeconds=0)
    node.apply(document("Pod", "closed", spec=spec, metadata={"name": "closed", "labels": {"app": "closed"}}))
    node.kubectl("expose", "pod/closed", "--type=LoadBalancer", "--port=7000", "--target-port=8080")
    undo = [f"iptables -D {_DENY}"]
    try:
        node.until(lambda: page(7000) == page(7001) == "open\n", "both ports answer")
        on_host(node, NODE, f"iptables -A {_DENY}").check_returncode()
        assert (page(7000), page(7001)) == ("", "")
        commands = [finding.next.command for finding in asyncio.run(obstacles())]
        assert commands[0] in shell(node, "kybern why service/closed").stdout
        assert "PublishedPortClosed" not in {finding["reason"] for finding in kybern_json(node, "status")["findings"]}
        for command in (each.removeprefix("sudo ") for each in commands):
            on_host(node, NODE, command).check_returncode()
            undo.append(command.replace(" -I ", " -D "))
        node.until(lambda: page(7000) == page(7001) == "open\n", "both ports answer again")
        assert asyncio.run(obstacles()) == []
    finally:
        on_host(node, NODE, "; ".join(undo))
        node.kubectl("delete", "service,pod", "closed")
