"""The fast check in C and the walk in Python agree."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kybern.api import quantity, resources, schema
from kybern.api.codec.pruning import Conformance, conform
from kybern.api.metadata import copy_json
from kybern.api.schema.strict import conforms, has_fast_check
from tests.property.kybern.api import strategies
from tests.seeds import examples

KINDS = {r.kind: schema.load(r) for r in resources.BUILT_IN if not r.computed}
any_kind = st.sampled_from(sorted(KINDS))


def walked(kind: schema.Schema, document: dict[str, Any]) -> Conformance:
    """What the walk finds, whatever the fast check says."""
    # A field that is not known sends every document to the walk.
    document["\0"] = None
    conformance = conform(kind, document)
    conformance.unknown.remove('unknown field "\0"')
    return conformance


@given(st.data())
@examples(400)
def test_pruning_keeps_what_the_fast_check_accepts(data: st.DataObject) -> None:
    kind = KINDS[data.draw(any_kind)]
    document = data.draw(strategies.damaged(kind))
    if conforms(kind, document):
        before = copy_json(document)
        assert walked(kind, document) == Conformance()
        assert document == before


@given(st.data())
@examples(200)
def test_normalized_documents_pass_the_fast_check(data: st.DataObject) -> None:
    kind = KINDS[data.draw(any_kind)]
    document = data.draw(strategies.documents(kind))
    conformance = walked(kind, copy_json(document))
    assert conformance == Conformance()
    # 29 February alone is left to the walk, and kinds that contain themselves.
    assert conforms(kind, document) or "-02-29T" in repr(document) or not has_fast_check(kind)


@given(st.data())
@examples(300)
def test_pruned_document_is_normalized_or_has_errors(data: st.DataObject) -> None:
    kind = KINDS[data.draw(any_kind)]
    document = data.draw(strategies.damaged(kind))
    conformance = conform(kind, document)
    again = copy_json(document)
    second = conform(kind, again)
    # What could be repaired is repaired, and stays so.
    assert second.unknown == []
    assert again == document
    assert second.causes == conformance.causes


@given(st.from_regex(r"\A[+-]?[0-9]{0,21}(\.[0-9]{0,10})?([numkMGTPE]|[KMGTPE]i|[eE][+-]?[0-9]{1,3})?\Z"))
@examples(500)
def test_the_fast_check_knows_canonical_quantities(text: str) -> None:
    container = schema.load_definition("io.k8s.api.core.v1.ResourceRequirements")
    if conforms(container, {"limits": {"cpu": text}}):
        assert quantity.canonical(text) == text


@given(st.integers(0, 2**63 - 1), st.sampled_from(["", "m", "k", "Mi", "Gi", "n", "e3"]))
def test_canonical_quantities_stay_the_same_number(number: int, suffix: str) -> None:
    written = quantity.canonical(f"{number}{suffix}")
    assert quantity.parse(written) == quantity.parse(f"{number}{suffix}")
    assert quantity.canonical(written) == written


# Schemas contain schemas, which the check in C cannot express.
@pytest.mark.parametrize("kind", sorted(KINDS.keys() - {"CustomResourceDefinition"}))
def test_every_kind_has_a_fast_check(kind: str) -> None:
    assert has_fast_check(KINDS[kind])
