"""`kybern up` does not publish its example."""

from __future__ import annotations

import msgspec
import yaml

from cli.cluster.host.single_machine import without_node_ports
from cli.commands.up import exposure
from kybern.api.types import Service
from kybern.host import package_data


def test_the_example_gets_no_node_port_and_one_that_has_it_is_reported() -> None:
    deployment, published = yaml.safe_load_all(package_data.example().read_text())
    assert without_node_ports(deployment) == deployment
    created = msgspec.convert(without_node_ports(published), Service)
    assert (created.spec.type, [port.node_port for port in created.spec.ports]) == ("ClusterIP", [0])
    assert exposure(created, "192.0.2.1").endswith("""'{"spec": {"type": "NodePort"}}'""")
    assert "open to everybody at http://192.0.2.1:30080/" in exposure(msgspec.convert(published, Service), "192.0.2.1")
