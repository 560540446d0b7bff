"""Large, deep and oddly written requests either work or get a clear refusal."""

from __future__ import annotations

from typing import Any

import pytest

from kybern.api import resources
from kybern.api.decoding import MAX_DEPTH
from kybern.api.errors import StatusError
from kybern.api.kinds.apps import CONTROLLER_REVISIONS
from kybern.api.patch import apply_patch, strategic
from kybern.api.records.compose.node_ports import MAX_NODE_PORTS
from kybern.api.schema import load
from kybern.client.interface import PatchType
from kybern.client.memory_store import MemoryStore
from master.interface import Body, Target, WriteOptions
from store.mvcc.txn import MAX_OPS
from tests.integration.apiserver.api import Api, pod, read, service


async def stored(api: Api, data: str, form: str, prefix: str = "") -> Any:
    """What becomes of free-form data in a request body."""
    text = f'{prefix}{{"metadata": {{"name": "a"}}, "revision": 1, "data": {data}}}'
    body, options = Body(text.encode(), f"application/{form}"), WriteOptions(field_validation="Strict")
    written = await api.handlers.create(api.user, Target(CONTROLLER_REVISIONS, "default"), body, options)
    return read(written.document)["data"]


@pytest.mark.parametrize(("form", "key"), [("json", '"a"'), ("yaml", "a")])
async def test_nesting_depth_limit(api: Api, form: str, key: str) -> None:
    def nested(depth: int) -> str:
        return f"{{{key}: " * depth + "1" + "}" * depth

    with pytest.raises(StatusError, match=f"the limit is {MAX_DEPTH} levels"):
        await stored(api, nested(MAX_DEPTH), form)
    await stored(api, nested(MAX_DEPTH - 1), form)
    deeper = [{"op": "copy", "from": "/data", "path": "/data/b"}]
    with pytest.raises(StatusError, match=f"the limit is {MAX_DEPTH} levels"):
        await api.patch(CONTROLLER_REVISIONS, "a", deeper, kind=PatchType.JSON)


@pytest.mark.parametrize("value", ["!!bool x", "!!timestamp x", '!!int ""', ".inf", "!!map x", "&a [*a]"])
async def test_yaml_that_json_cannot_express(api: Api, value: str) -> None:
    with pytest.raises(StatusError, match="not valid YAML"):
        await stored(api, f"{{a: {value}}}", "yaml")


async def test_yaml_in_flow_style_with_a_merge(api: Api) -> None:
    document = await stored(api, "{a: &a {at: 12:30, k: 1}, b: {<<: *a, k: 2}}", "yaml")
    assert document["b"] == {"at": "12:30", "k": 2}


@pytest.mark.parametrize("form", ["json", "yaml"])
async def test_a_byte_order_mark(api: Api, form: str) -> None:
    assert await stored(api, '{"a": 1}', form, "\ufeff") == {"a": 1}


async def test_error_list_is_truncated(api: Api) -> None:
    with pytest.raises(StatusError, match=r"and 400 more\]$") as caught:
        await api.create(resources.PODS, pod("a", containers=[{"name": f"c{n}"} for n in range(500)]))
    assert len(caught.value.causes) == 100


def test_a_strategic_patch_takes_linear_work(monkeypatch: pytest.MonkeyPatch) -> None:
    calls, key = [], strategic._ItemMerger.key

    def counted(merger: Any, item: Any) -> Any:
        calls.append(item)
        return key(merger, item)

    monkeypatch.setattr(strategic._ItemMerger, "key", counted)
    large = pod("a", volumes=[{"name": f"v{n}"} for n in range(1000)])
    assert apply_patch(load(resources.PODS), large, large, PatchType.STRATEGIC) == large
    assert len(calls) < 10_000


async def test_node_ports_fit_into_transactions(api: Api, store: MemoryStore, monkeypatch: pytest.MonkeyPatch) -> None:
    txn = store.txn

    async def limited(*parts: Any) -> Any:
        assert max(map(len, parts)) <= MAX_OPS
        return await txn(*parts)

    def ports(first: int, count: int = MAX_NODE_PORTS) -> list[dict[str, Any]]:
        return [{"name": f"p{n}", "port": n, "nodePort": n} for n in range(first, first + count)]

    monkeypatch.setattr(store, "txn", limited)
    with pytest.raises(StatusError, match=f"at most {MAX_NODE_PORTS} node ports"):
        await api.create(resources.SERVICES, service("a", type="NodePort", ports=ports(30000, MAX_NODE_PORTS + 1)))
    await api.create(resources.SERVICES, service("a", type="NodePort", ports=ports(30000)))
    await api.patch(resources.SERVICES, "a", {"spec": {"ports": ports(31000)}})
    await api.create(resources.SERVICES, service("b", type="NodePort", ports=ports(30000)))
