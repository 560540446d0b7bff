"""When a field that Kybern does not act on gets a warning. tests/unit/test_fields.py tries each of them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from kybern.api import resources
from kybern.api.defaults import apply_defaults
from kybern.api.schema import load
from kybern.api.validation.gaps import gaps_in
from kybern.api.validation.warnings import warnings_of
from kybern.formats import manifest_yaml
from master.apiserver.bootstrap import flowcontrol_defaults
from tests.integration.apiserver.api import deployment, pod
from tests.integration.apiserver.valid import STORED, made
from tests.manual import ROOT


def probed(**action: Any) -> dict[str, Any]:
    document = deployment("web")
    document["spec"]["template"]["spec"]["containers"][0]["readinessProbe"] = {"grpc": {"port": 80, **action}}
    return document


def test_a_warning_has_the_path_and_what_happens_instead() -> None:
    path = "spec.template.spec.containers[0].readinessProbe.grpc.mode"
    expected = f"{path}: not supported by Kybern; the probe connects without TLS"
    assert warnings_of(resources.DEPLOYMENTS, probed(mode="TLS"), None) == [expected]


def test_values_that_ask_for_nothing_missing_get_no_warning() -> None:
    assert warnings_of(resources.DEPLOYMENTS, probed(mode="Plaintext"), None) == []
    volumes = [{"name": "a", "emptyDir": {"medium": medium}} for medium in ("", "Memory")]
    harmless = pod("p", volumes=volumes, resourceClaims=[], securityContext={"supplementalGroupsPolicy": "Merge"})
    assert warnings_of(resources.PODS, harmless, None) == []


def test_an_update_warns_only_about_what_it_adds() -> None:
    assert warnings_of(resources.DEPLOYMENTS, probed(mode="TLS"), probed()) != []
    assert warnings_of(resources.DEPLOYMENTS, probed(mode="TLS", service="a"), probed(mode="TLS")) == []


def test_a_volume_that_kubernetes_has_removed_gets_one_warning() -> None:
    assert len(warnings_of(resources.PODS, pod("p", volumes=[{"name": "v", "rbd": {}}]), None)) == 1


def ordinary_objects() -> Iterator[tuple[resources.Resource, dict[str, Any]]]:
    yield from flowcontrol_defaults.objects()
    unsupported = [r for r in STORED if r.group == "resource.k8s.io" or r.kind in ("IPAddress", "ServiceCIDR")]
    yield from ((resource, made(resource, "a")) for resource in STORED if resource not in unsupported)
    registry = resources.built_in()
    for path in (ROOT / "examples").rglob("*.yaml"):
        for document in filter(None, manifest_yaml.load_all(path.read_bytes())):
            if resource := registry.by_kind(document.get("apiVersion", ""), document.get("kind", "")):
                yield resource, document


def test_defaults_built_in_objects_and_examples_get_no_warning() -> None:
    for resource, document in ordinary_objects():
        apply_defaults(resource, document)
        assert list(gaps_in(load(resource), document)) == []
