"""`kybern why` tells the failures of a pull apart, in the words of each runtime."""

import pytest

from kybern.api.records.nodes.pull_faults import PullFault, annotations_of
from kybern.api.types import Container, Event
from kybern.api.types.base import ObjectMeta
from kybern.findings import Ref
from master.explain.kinds.images import image_problem

HOST = "reg.example:4013"
OWN = " (with a pull secret of the pod)"
SHARED = " (with the cluster's login in Secret kube-system/corp)"


def why(message, image=f"{HOST}/app:1"):
    return image_problem(Container(name="c", image=image), "ErrImagePull", message, Ref("Pod", "p", "shop"))


@pytest.mark.parametrize(
    ("message", "reason"),
    [
        (f'Get "https://{HOST}/v2/": x509: certificate signed by unknown authority{OWN}', "RegistryCAUntrusted"),
        (f"https://{HOST}: certificate verify failed: self-signed certificate{SHARED}", "RegistryCAUntrusted"),
        ("x509: certificate has expired or is not yet valid", "RegistryCertificateInvalid"),
        (f"https://{HOST}: certificate verify failed: Hostname mismatch", "RegistryCertificateInvalid"),
        (f"unauthorized: authentication required{OWN}", "RegistryLoginRefused"),
        (f"failed to fetch oauth token: unexpected status: 401 Unauthorized{SHARED}", "RegistryLoginRefused"),
        ("no basic auth credentials", "ImageDenied"),
        (f"dial tcp {HOST}: connect: connection refused{OWN}", "RegistryUnreachable"),
        ("mirror https://m.example: not found; dial tcp: i/o timeout", "RegistryUnreachable"),
        ("mirror https://m.example: not found; manifest unknown", "ImageMissing"),
        ("the setting registries is wrong: ca_secret: there is no Secret; x509: unknown", "RegistrySettingWrong"),
        ("no node that answers has the layer sha256:403 of the pushed image", "PushedImageUnavailable"),
    ],
)
def test_the_cause(message, reason):
    assert why(message).reason == reason


def test_a_message_alone_names_no_mirror_and_no_secret_of_the_cluster_in_the_next_step():
    untrusted = why("mirror https://m.example:443: certificate verify failed: unknown; dial tcp: i/o timeout")
    assert untrusted.next.command.endswith("kybern config set registries.MIRROR.ca_secret=NAME")
    assert "-n kube-system create secret docker-registry NAME " in why(f"unauthorized{SHARED}").next.command


def test_an_image_without_a_registry_may_need_a_push():
    assert "`kybern image push shop:1`" in why("pull access denied for shop", "shop:1").cause
    assert "push" not in why("pull access denied").cause


@pytest.mark.parametrize(
    ("fault", "part"),
    [
        (PullFault("CAUntrusted", "m.example"), "kybern config set registries.m.example.ca_secret=NAME"),
        (PullFault("Denied", secret="corp", of_cluster=True), "-n kube-system create secret docker-registry corp "),
    ],
)
def test_the_event_of_the_node_names_the_mirror_and_the_secret(fault, part):
    event = Event(metadata=ObjectMeta(annotations=annotations_of(fault)), message='Failed to pull image "app": no')
    finding = image_problem(Container(name="c", image="app"), "ErrImagePull", "no", Ref("Pod", "p", "shop"), [event])
    assert part in finding.next.command


@pytest.mark.parametrize(("host", "is_named"), [("localhost:30500", True), ("127.0.0.1:30500", True), (HOST, False)])
def test_a_registry_on_a_node_port_of_localhost_needs_a_mirror(host, is_named):
    finding = why(f"dial tcp {host}: connect: connection refused", f"{host}/app:1")
    assert ("node ports do not answer on localhost" in finding.cause) is is_named
    assert (f"registries.{host}.mirrors=http://NODE_ADDRESS:30500" in finding.next.command) is is_named
