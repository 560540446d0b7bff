"""An AWS for a lab: moto keeps the records, and a real HAProxy carries the traffic of the load balancer in them.

Both run in the namespace of the lab's bridge, which has no route out.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from xml.etree import ElementTree as ET

from lab.cluster.state import Lab
from tests.waiting import eventually

REGION = "us-east-1"
ZONE = f"{REGION}a"
_CLUSTER = "lab"
_VERSIONS = {"ec2": "2016-11-15", "elasticloadbalancing": "2012-06-01"}
# All that the provider has a client for.
_SERVICES = (*_VERSIONS, "autoscaling", "kms", "sts", "ec2metadata")
# Today's controller finds a node that is named for its instance's ID. That of 1.20 asks only for the private DNS name,
# whose dots no node of Kybern can have. So here an instance's private DNS name is its ID.
# AWS gives a new load balancer a health check. moto gives it none, at which the controller crashes.
_MOTO = """
from moto.ec2.models.instances import Instance
from moto.elb.models import FakeHealthCheck, LoadBalancer
from moto.server import main
Instance.private_dns_name = property(lambda instance: instance.id)
create = LoadBalancer.__init__
def with_health_check(balancer, *arguments, **options):
    create(balancer, *arguments, **options)
    balancer.health_check = FakeHealthCheck(5, 10, 2, 30, "TCP:80")
LoadBalancer.__init__ = with_health_check
main()
"""


@dataclass(frozen=True)
class LoadBalancer:
    """A classic load balancer, as the controller has described it to AWS."""

    name: str
    # The nodes' ports by its own.
    listeners: dict[int, int]
    # Such as `HTTP:31000/healthz`.
    health_check: str
    instances: list[str]
    sends_proxy_header: bool


def _texts(element: ET.Element, path: str) -> list[str]:
    return [each.text or "" for each in element.iterfind(".//{*}" + path.replace("/", "/{*}"))]


class Aws:
    """The cloud's API, for what a user would do in its console."""

    def __init__(self, lab: Lab) -> None:
        self.address = lab.subnet.gateway
        self.url = f"http://{self.address}:5000"
        self.enter = ("ip", "netns", "exec", lab.names.switch)
        self._network = str(lab.subnet.network)
        self._vpc = self._subnet = self._group = ""
        # The instances' addresses by their IDs.
        self._addresses: dict[str, str] = {}

    def call(self, service: str, action: str, parameters: dict[str, str] | None = None) -> ET.Element:
        """moto finds the service and the region in the signature's scope, and checks no signature."""
        scope = f"AWS4-HMAC-SHA256 Credential=test/20200101/{REGION}/{service}/aws4_request, Signature=0"
        body = urllib.parse.urlencode({"Action": action, "Version": _VERSIONS[service], **(parameters or {})})
        request = urllib.request.Request(self.url, body.encode(), {"Authorization": scope})
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as answer:
            return ET.fromstring(answer.read())

    def create_network(self) -> None:
        """A VPC with the lab's addresses."""
        self._vpc = _texts(self.call("ec2", "CreateVpc", {"CidrBlock": self._network}), "vpcId")[0]
        subnet = {"VpcId": self._vpc, "CidrBlock": self._network, "AvailabilityZone": ZONE}
        self._subnet = _texts(self.call("ec2", "CreateSubnet", subnet), "subnetId")[0]
        group = {"VpcId": self._vpc, "GroupName": "nodes", "GroupDescription": "nodes"}
        self._group = _texts(self.call("ec2", "CreateSecurityGroup", group), "groupId")[0]
        # The controller puts load balancers only into subnets whose table names a gateway. This is a record in moto.
        gateway = _texts(self.call("ec2", "CreateInternetGateway"), "internetGatewayId")[0]
        table = _texts(self.call("ec2", "CreateRouteTable", {"VpcId": self._vpc}), "routeTableId")[0]
        route = {"RouteTableId": table, "GatewayId": gateway, "DestinationCidrBlock": "0.0.0.0/0"}
        self.call("ec2", "CreateRoute", route)
        self.call("ec2", "AssociateRouteTable", {"RouteTableId": table, "SubnetId": self._subnet})
        self._tag(self._subnet)
        self._tag(self._group)

    def _tag(self, resource: str) -> None:
        tag = {"Tag.1.Key": f"kubernetes.io/cluster/{_CLUSTER}", "Tag.1.Value": "owned"}
        self.call("ec2", "CreateTags", {"ResourceId.1": resource, **tag})

    def rent(self, address: str) -> tuple[str, str]:
        """Start an instance with this address; returns its ID and the name by which the controller finds it."""
        image = _texts(self.call("ec2", "DescribeImages"), "imageId")[0]
        wanted = {"ImageId": image, "MinCount": "1", "MaxCount": "1", "InstanceType": "t3.small"}
        place = {"SubnetId": self._subnet, "PrivateIpAddress": address, "SecurityGroupId.1": self._group}
        answer = self.call("ec2", "RunInstances", wanted | place)
        instance = _texts(answer, "instanceId")[0]
        self._tag(instance)
        self._addresses[instance] = address
        return instance, _texts(answer, "privateDnsName")[0]

    def change(self, action: str, instance: str) -> None:
        """`action` is Stop, Start or Terminate."""
        self.call("ec2", f"{action}Instances", {"InstanceId.1": instance})

    def controller_config(self) -> str:
        """The provider's file. Without any of the four keys in [Global], the provider would ask a metadata address."""
        keys = f"Zone={ZONE}\nVPC={self._vpc}\nSubnetID={self._subnet}\nKubernetesClusterID={_CLUSTER}\n"
        overrides = (
            f'[ServiceOverride "{name}"]\nService={name}\nRegion={REGION}\nURL={self.url}\nSigningRegion={REGION}\n'
            for name in _SERVICES
        )
        return f"[Global]\n{keys}{''.join(overrides)}"

    def load_balancers(self) -> list[LoadBalancer]:
        answer = self.call("elasticloadbalancing", "DescribeLoadBalancers")
        return [
            LoadBalancer(
                _texts(each, "DNSName")[0],
                {
                    int(_texts(listener, "LoadBalancerPort")[0]): int(_texts(listener, "InstancePort")[0])
                    for listener in each.iterfind(".//{*}Listener")
                },
                "".join(_texts(each, "HealthCheck/Target")),
                _texts(each, "InstanceId"),
                any("proxyprotocol" in name for name in _texts(each, "PolicyNames/member")),
            )
            for each in answer.iterfind(".//{*}LoadBalancerDescriptions/{*}member")
        ]

    @contextlib.contextmanager
    def carrying(self, balancer: LoadBalancer, folder: Path) -> Iterator[None]:
        """Run HAProxy with the balancer's ports, instances and health check. It checks every second."""
        port, _, path = balancer.health_check.removeprefix("HTTP:").partition("/")
        options = f"check port {port} inter 1s fall 2 rise 1"
        if balancer.sends_proxy_header:
            options += " send-proxy"
        lines = ["defaults", "mode tcp", "timeout connect 1s", "timeout client 30s", "timeout server 30s", "retries 0"]
        for own, target in balancer.listeners.items():
            lines += [f"listen port{own}", f"bind {self.address}:{own}", f"option httpchk GET /{path}"]
            lines += [f"server {name} {self._addresses[name]}:{target} {options}" for name in balancer.instances]
        (folder / "haproxy.cfg").write_text("\n".join([*lines, ""]))
        with running(*self.enter, "haproxy", "-db", "-f", str(folder / "haproxy.cfg"), log=folder / "haproxy.log"):
            yield


@contextlib.contextmanager
def running(*command: str, log: Path) -> Iterator[None]:
    """Run a program until the block ends."""
    environment = {"PATH": os.environ["PATH"], "AWS_EC2_METADATA_DISABLED": "true"}
    with log.open("ab") as output, subprocess.Popen(command, env=environment, stdout=output, stderr=output) as process:
        try:
            yield
        finally:
            process.kill()


@contextlib.contextmanager
def aws_for(lab: Lab, folder: Path) -> Iterator[Aws]:
    """An account with a VPC and no instances."""
    aws = Aws(lab)
    python = str(Path(shutil.which("moto_server") or "moto_server").resolve().with_name("python3"))
    with running(*aws.enter, python, "-c", _MOTO, "--host", aws.address, "--port", "5000", log=folder / "moto.log"):
        eventually(lambda: len(aws.call("ec2", "DescribeVpcs")), "moto answers", timeout=120, retry_on=(OSError,))
        aws.create_network()
        yield aws
