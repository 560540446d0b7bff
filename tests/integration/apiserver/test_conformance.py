"""Small rules of Kubernetes' conformance suite that have no better place."""

from __future__ import annotations

from typing import Any

import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.scheduling import PRIORITY_CLASSES
from tests.integration.apiserver.api import Api, config_map, pod


async def refused(call: Any) -> str:
    with pytest.raises(StatusError) as caught:
        await call
    assert caught.value.code == 422
    return str(caught.value)


async def test_an_empty_key_is_refused(api: Api) -> None:
    for resource, data in ((resources.CONFIG_MAPS, {"": "x"}), (resources.SECRETS, {"": "eA=="})):
        assert "data[]" in await refused(api.create(resource, {"metadata": {"name": "a"}, "data": data}))


async def test_immutable_fields_cannot_be_updated(api: Api) -> None:
    for resource in (resources.CONFIG_MAPS, resources.SECRETS):
        await api.create(resource, {"metadata": {"name": "a"}, "data": {"k": "eA=="}})
        await api.patch(resource, "a", {"data": {"k": "eQ=="}})
        await api.patch(resource, "a", {"immutable": True})
        for patch in ({"data": {"k": "eA=="}}, {"immutable": False}, {"immutable": None}):
            assert "field is immutable when `immutable` is set" in await refused(api.patch(resource, "a", patch))
        await api.patch(resource, "a", {"metadata": {"labels": {"a": "b"}}})
        await api.delete(resource, "a")
    await api.create(PRIORITY_CLASSES, {"metadata": {"name": "high"}, "value": 1000})
    await api.patch(PRIORITY_CLASSES, "high", {"description": "for those that matter"})
    assert "value" in await refused(api.patch(PRIORITY_CLASSES, "high", {"value": 1}))


async def test_a_pods_generation_counts_its_changes(api: Api) -> None:
    created = await api.create(
        resources.PODS, {**pod("a", nodeName="n1"), "metadata": {"name": "a", "generation": 100}}
    )
    assert created["metadata"]["generation"] == 1
    patched = await api.patch(resources.PODS, "a", {"spec": {"activeDeadlineSeconds": 60}})
    assert patched["metadata"]["generation"] == 2
    labelled = await api.patch(resources.PODS, "a", {"metadata": {"labels": {"a": "b"}}})
    assert labelled["metadata"]["generation"] == 2
    ending, _ = await api.delete(resources.PODS, "a")
    assert ending["metadata"]["generation"] == 3


async def test_active_deadline_is_set_on_a_running_pod(api: Api) -> None:
    await api.create(resources.PODS, pod("a"))
    await api.patch(resources.PODS, "a", {"spec": {"activeDeadlineSeconds": 60}})
    await api.patch(resources.PODS, "a", {"spec": {"activeDeadlineSeconds": 30}})
    assert "activeDeadlineSeconds" in await refused(
        api.patch(resources.PODS, "a", {"spec": {"activeDeadlineSeconds": 90}})
    )


async def test_badly_named_sysctls_are_refused(api: Api) -> None:
    names = ("kernel.shm_rmid_forced", "foo-", "bar..")
    context = {"sysctls": [{"name": n, "value": "1"} for n in names]}
    text = await refused(api.create(resources.PODS, pod("a", securityContext=context)))
    assert "sysctls[1].name" in text
    assert "sysctls[2].name" in text
    assert "sysctls[0]" not in text


async def test_text_is_kept_as_it_is(api: Api) -> None:
    text = "é <b>\n\t\u2028 \U0001f600"
    created = await api.create(resources.CONFIG_MAPS, config_map("a", k=text))
    assert (await api.get(resources.CONFIG_MAPS, "a"))["data"] == created["data"] == {"k": text}
