"""Conversion webhooks: what they are asked, and which answers are taken."""

from typing import Any

import pytest

from kybern.api.errors import StatusError
from master.webhooks import Webhooks

HOW: dict[str, Any] = {
    "strategy": "Webhook",
    "webhook": {"clientConfig": {"url": "https://x"}, "conversionReviewVersions": ["v2", "v1"]},
}
OLD = {
    "apiVersion": "x.org/v1",
    "kind": "Cron",
    "metadata": {"name": "a", "uid": "1", "labels": {"a": "b"}},
    "spec": {},
}
NEW = {**OLD, "apiVersion": "x.org/v2", "spec": {"more": 1}}


def answering(change=lambda response: response):
    async def post(config, review, seconds):
        assert config == HOW["webhook"]["clientConfig"]
        assert (review["apiVersion"], review["kind"]) == ("apiextensions.k8s.io/v1", "ConversionReview")
        assert review["request"]["desiredAPIVersion"] == "x.org/v2"
        converted = [NEW for _ in review["request"]["objects"]]
        response = {"uid": review["request"]["uid"], "result": {"status": "Success"}, "convertedObjects": converted}
        return {"response": change(response)}

    webhooks = Webhooks()
    webhooks.post = post
    return webhooks


async def test_objects_come_back_in_order():
    other = {**NEW, "metadata": {"name": "b"}}
    assert await answering().convert(HOW, "x.org/v2", [other, OLD]) == [other, NEW]


async def test_of_metadata_only_labels_and_annotations_change():
    metadata = {"name": "a", "uid": "1", "labels": {"c": "d"}, "finalizers": ["x"]}
    changed = answering(lambda r: {**r, "convertedObjects": [{**NEW, "metadata": metadata}]})
    (converted,) = await changed.convert(HOW, "x.org/v2", [OLD])
    assert converted["metadata"] == {"name": "a", "uid": "1", "labels": {"c": "d"}}


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda r: None, "wrong uid"),
        (lambda r: {**r, "uid": "x"}, "wrong uid"),
        (lambda r: {**r, "result": {"status": "Failure", "message": "no way"}}, "no way"),
        (lambda r: {**r, "convertedObjects": []}, "a different number came back"),
        (lambda r: {**r, "convertedObjects": [OLD]}, "came back as x.org/v1"),
        (lambda r: {**r, "convertedObjects": [{**NEW, "metadata": {"name": "z"}}]}, "must not change"),
    ],
)
async def test_invalid_conversion_responses_are_rejected(change, message):
    with pytest.raises(StatusError) as raised:
        await answering(change).convert(HOW, "x.org/v2", [OLD])
    assert raised.value.code == 500
    assert raised.value.message.startswith(
        "Internal error occurred: conversion webhook for x.org/v2, Kind=Cron failed: "
    )
    assert message in raised.value.message


async def test_conversion_fails_without_a_webhook_client():
    with pytest.raises(StatusError, match="cannot call webhooks"):
        await Webhooks().convert(HOW, "x.org/v2", [OLD])
