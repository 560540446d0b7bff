"""Patches against their definitions."""

from __future__ import annotations

from typing import Any

from hypothesis import assume, given
from hypothesis import strategies as st

from kybern.api import resources, schema
from kybern.api.metadata import copy_json
from kybern.api.patch import apply_patch
from kybern.client.interface import PatchType
from tests.property.kybern.api import strategies
from tests.seeds import examples

PODS = schema.load(resources.PODS)
DEPLOYMENTS = schema.load(resources.DEPLOYMENTS)

values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=3),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from("abc"), inner, max_size=3),
    max_leaves=8,
)
objects = st.dictionaries(st.sampled_from("abc"), values, max_size=3)


def leaves(value: Any, path: tuple[str, ...] = ()) -> dict[tuple[str, ...], Any]:
    """Every value that is not an object, by its path."""
    if not isinstance(value, dict):
        return {path: value}
    return {at: leaf for key, child in value.items() for at, leaf in leaves(child, (*path, key)).items()}


def mentions(patch: Any, path: tuple[str, ...]) -> bool:
    return not path or not isinstance(patch, dict) or (path[0] in patch and mentions(patch[path[0]], path[1:]))


@examples(100)
@given(objects, objects)
def test_a_merge_patch_sets_what_it_mentions_and_keeps_the_rest(
    document: dict[str, Any], patch: dict[str, Any]
) -> None:
    kept, given_patch = copy_json(document), copy_json(patch)
    written = {path: leaf for path, leaf in leaves(patch).items() if leaf is not None}
    untouched = {path: leaf for path, leaf in leaves(document).items() if not mentions(patch, path)}
    assert leaves(apply_patch(PODS, document, patch, PatchType.MERGE)) == untouched | written
    assert (document, patch) == (kept, given_patch)


@examples(100)
@given(objects, objects)
def test_without_known_lists_a_strategic_patch_is_a_merge_patch(
    document: dict[str, Any], patch: dict[str, Any]
) -> None:
    merged = apply_patch(PODS, document, patch, PatchType.MERGE)
    assert apply_patch(PODS, document, patch, PatchType.STRATEGIC) == merged


@given(st.data())
@examples(150)
def test_strategic_patch_is_idempotent(data: st.DataObject) -> None:
    document = data.draw(strategies.documents(PODS))
    patch = data.draw(strategies.documents(PODS))
    once = apply_patch(PODS, document, patch, PatchType.STRATEGIC)
    assert apply_patch(PODS, once, patch, PatchType.STRATEGIC) == once


@given(st.data())
@examples(150)
def test_a_strategic_patch_with_the_whole_document_brings_it_back(data: st.DataObject) -> None:
    drawn = data.draw(strategies.documents(DEPLOYMENTS))
    # What kind a patch says it is of does not count.
    document = {key: value for key, value in drawn.items() if key not in ("apiVersion", "kind")}
    assert apply_patch(DEPLOYMENTS, {}, document, PatchType.STRATEGIC) == document
    assert apply_patch(DEPLOYMENTS, document, document, PatchType.STRATEGIC) == document


names = st.lists(st.sampled_from("abcdefg"), unique=True, max_size=6)


def containers(listed: list[str], image: str) -> dict[str, Any]:
    return {"spec": {"containers": [{"name": n, "image": image} for n in listed]}}


@examples(100)
@given(names, names, st.randoms(use_true_random=False))
def test_order_of_merged_items(before: list[str], patched: list[str], random: Any) -> None:
    order = list(patched)
    random.shuffle(order)
    patch = containers(patched, "new")
    patch["spec"]["$setElementOrder/containers"] = [{"name": n} for n in order]
    result = apply_patch(PODS, containers(before, "old"), patch, PatchType.STRATEGIC)
    listed = [c["name"] for c in result["spec"]["containers"]]
    assert sorted(listed) == sorted({*before, *patched})
    assert [n for n in listed if n in patched] == order
    # Items of others keep their order among themselves.
    assert [n for n in listed if n not in patched] == [n for n in before if n not in patched]
    assert all(c["image"] == ("new" if c["name"] in patched else "old") for c in result["spec"]["containers"])


@given(names, names)
def test_deleted_items_are_gone(before: list[str], gone: list[str]) -> None:
    patch = {"spec": {"containers": [{"$patch": "delete", "name": n} for n in gone]}}
    result = apply_patch(PODS, containers(before, "old"), patch, PatchType.STRATEGIC)
    assert [c["name"] for c in result["spec"]["containers"]] == [n for n in before if n not in gone]


@given(st.lists(st.sampled_from("abcd"), unique=True), st.lists(st.sampled_from("abcd"), unique=True))
def test_primitive_lists_merge_and_delete(before: list[str], patched: list[str]) -> None:
    document = {"metadata": {"finalizers": before}}
    united = apply_patch(PODS, document, {"metadata": {"finalizers": patched}}, PatchType.STRATEGIC)
    assert united["metadata"]["finalizers"] == before + [p for p in patched if p not in before]
    directive = {"metadata": {"$deleteFromPrimitiveList/finalizers": patched}}
    thinned = apply_patch(PODS, document, directive, PatchType.STRATEGIC)
    assert thinned["metadata"]["finalizers"] == [b for b in before if b not in patched]


@given(st.data())
@examples(100)
def test_json_patches_add_and_remove(data: st.DataObject) -> None:
    document = data.draw(strategies.documents(PODS))
    key = data.draw(st.sampled_from(["a", "b/c", "d~e"]))
    assume(key not in document)
    pointer = "/" + key.replace("~", "~0").replace("/", "~1")
    added = apply_patch(PODS, document, [{"op": "add", "path": pointer, "value": 1}], PatchType.JSON)
    assert added == {**document, key: 1}
    removed = apply_patch(PODS, added, [{"op": "remove", "path": pointer}], PatchType.JSON)
    assert removed == document
