"""Type warnings for admission policies: real mistakes get one, working expressions do not."""

from __future__ import annotations

import pytest

from kybern.api import resources
from kybern.api.type_checking import built_in_schema, warnings


def warning(expression: str, *kinds: resources.Resource) -> str:
    schemas = {kind: built_in_schema(kind) for kind in kinds or [resources.DEPLOYMENTS]}
    results = warnings([{"expression": expression}], schemas, built_in_schema(resources.CONFIG_MAPS))
    return "".join(entry["warning"] for entry in results)


@pytest.mark.parametrize(
    "expression",
    [
        "object.spec.replicas <= int(params.data.most)",
        "oldObject == null || oldObject.spec.selector == object.spec.selector",
        "params != null && object.metadata.namespace != 'default' && 'team' in object.metadata.labels",
        "object.spec.template.spec.containers.all(c, quantity(c.resources.limits['cpu']).isLessThan(quantity('2')))",
        "object.spec.strategy.rollingUpdate.maxSurge == 1 || object.spec.strategy.rollingUpdate.maxSurge == '5%'",
        "!object.spec.template.spec.?hostNetwork.orValue(false)",
        "variables.anything.goes && request.userInfo.username != ''",
    ],
)
def test_a_working_expression_gets_no_warning(expression: str) -> None:
    assert warning(expression) == ""


@pytest.mark.parametrize(
    ("expression", "text"),
    [
        ("object.replicas > 1", "undefined field 'replicas'"),
        ("object.spec.replicas > '1'", "no matching overload"),
        ("oldObject.spec.template.spec.containers.all(c, c.imag != '')", "undefined field 'imag'"),
        ("params.spec.most > 1", "undefined field 'spec'"),
        ("object.spec.replicas", "must evaluate to bool"),
    ],
)
def test_a_mistake_is_named(expression: str, text: str) -> None:
    assert text in warning(expression)


def test_only_the_kinds_that_lack_a_field_are_named() -> None:
    text = warning("object.spec.replicas > 1", resources.DEPLOYMENTS, resources.CUSTOM_RESOURCE_DEFINITIONS)
    assert text.startswith("apiextensions.k8s.io/v1, Kind=CustomResourceDefinition: ")
    assert "Deployment" not in text
