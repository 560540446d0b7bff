"""Large objects, large lists and slow clients, on the real API server."""

from __future__ import annotations

import asyncio
import json
import logging
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
import yaml
from aiohttp.http_writer import StreamWriter

from kybern.api.errors import StatusError
from kybern.api.kinds.rbac import ROLE_BINDINGS, ROLES
from kybern.api.resources import CONFIG_MAPS, INGRESS_CLASSES, INGRESSES, PODS, SECRETS, SERVICE_ACCOUNTS, SERVICES
from kybern.api.validation.struct_rules import sizes
from kybern.client.interface import PatchType
from kybern.client.memory_store import MemoryStore
from kybern.client.store import RangeResult
from kybern.pb.v1 import objects_pb2 as pb
from kybern.problems import problems
from kybern.process import stalls
from master.apiserver import audit
from master.apiserver.audit import AuditExchange
from master.apiserver.grpc import write_stream
from master.apiserver.request_info import RequestInfo
from master.interface import User
from master.rest import lists
from master.rest.http import response_encoding, uploads
from master.storage.entry import Entry
from tests.integration.apiserver.api import Api, config_map
from tests.integration.apiserver.audit_logs import MAPS, audit_log, events
from tests.integration.apiserver.conftest import api_server
from tests.integration.rest.serving import Served, serve


@pytest.fixture
async def served(api: Api, tmp_path: Path) -> AsyncIterator[Served]:
    async with serve(api.handlers, api.server.authenticator, tmp_path) as running:
        yield running


def pod(name: str, **spec: Any) -> dict[str, Any]:
    return {"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i"}], **spec}}


@pytest.mark.usefixtures("frozen_heap")
async def test_heavy_writes_do_not_stall_the_event_loop(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    document = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "c"}}
    document["metadata"] = {"name": "c", "labels": {f"k{n}": "v" for n in range(40_000)}}
    with stalls.monitored():
        await api.patch(CONFIG_MAPS, "c", document, kind=PatchType.APPLY, field_manager="a")
        patched = await api.patch(CONFIG_MAPS, "c", {"data": {"a": "b"}})
    assert len(patched["metadata"]["labels"]) == 40_000
    assert not [record for record in caplog.records if record.name == stalls.__name__]


async def test_pod_spec_and_selector_are_limited_in_values(api: Api) -> None:
    groups = list(range(sizes.MAX_POD_SPEC_VALUES))
    await api.create(PODS, pod("fits", securityContext={"supplementalGroups": groups[:-500]}))
    with pytest.raises(StatusError, match="spec: Too long: may not have more than 20000 values"):
        await api.create(PODS, pod("large", securityContext={"supplementalGroups": groups}))
    selector = {"matchLabels": {f"k{n}": "v" for n in range(sizes.MAX_SELECTOR_VALUES)}}
    spread = {"maxSkew": 1, "topologyKey": "z", "whenUnsatisfiable": "DoNotSchedule", "labelSelector": selector}
    with pytest.raises(StatusError, match="labelSelector: Too long: may not have more than 5000 values"):
        await api.create(PODS, pod("wide", topologySpreadConstraints=[spread]))


async def test_service_selector_and_pull_secrets_are_limited_in_values(api: Api) -> None:
    spec = {"ports": [{"port": 80}], "selector": {f"k{n}": "v" for n in range(sizes.MAX_SELECTOR_VALUES)}}
    with pytest.raises(StatusError, match="selector: Too long"):
        await api.create(SERVICES, {"metadata": {"name": "s"}, "spec": spec})
    with pytest.raises(StatusError, match="invalid: imagePullSecrets: Too long"):
        await api.create(SERVICE_ACCOUNTS, {"metadata": {"name": "a"}, "imagePullSecrets": [{"name": "s"}] * 1000})


async def test_subresource_body_is_limited_in_values(api: Api) -> None:
    await api.create(PODS, pod("p"))
    with pytest.raises(StatusError, match="more than 10,000 values"):
        await api.post(PODS, "p", "eviction", {"metadata": {"finalizers": ["a"] * 10_000}})


async def test_escalation_check_refuses_a_role_of_millions_of_permissions(api: Api) -> None:
    group = ROLES.group
    rules = [{"verbs": ["create"], "apiGroups": [group], "resources": ["roles"]}]
    await api.create(ROLES, {"metadata": {"name": "r"}, "rules": rules})
    binding = {"roleRef": {"apiGroup": group, "kind": "Role", "name": "r"}, "subjects": [{"kind": "User", "name": "u"}]}
    await api.create(ROLE_BINDINGS, {"metadata": {"name": "r"}, **binding})
    names = [f"n{n}" for n in range(100)]
    rule = dict.fromkeys(("verbs", "apiGroups", "resources", "resourceNames"), names)
    with pytest.raises(StatusError, match="has 100000000 permissions"):
        await api.as_user(User("u", ())).create(ROLES, {"metadata": {"name": "huge"}, "rules": [rule]})


@pytest.mark.parametrize(
    ("accept", "query"),
    [
        ("application/json", ""),
        ("application/json", "?pretty=true&limit=4"),
        ("application/yaml", ""),
        ("application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io", ""),
        ("application/yaml;as=Table;v=v1;g=meta.k8s.io", "?includeObject=Object"),
    ],
)
async def test_streamed_list_equals_the_whole_one(
    api: Api, served: Served, monkeypatch: pytest.MonkeyPatch, accept: str, query: str
) -> None:
    for number in range(5):
        await api.create(CONFIG_MAPS, config_map(f"c{number}", text="a\n\n\n"))
    documents = []
    async with served.session() as session:
        for streamed, encoding in ((False, "identity"), (True, "identity"), (True, "gzip")):
            monkeypatch.setattr(lists, "MAX_WHOLE_BYTES", 0 if streamed else 1 << 20)
            monkeypatch.setattr(lists, "CHUNK_BYTES", 1000)
            response = await session.get(MAPS + query, headers={"Accept": accept, "Accept-Encoding": encoding})
            assert (response.content_length is None) == streamed
            document = (yaml.safe_load if "yaml" in accept else json.loads)(await response.text())
            for row in document.get("rows", ()):
                # The age.
                row["cells"].pop()
            documents.append(document)
    assert documents[0] == documents[1] == documents[2]


@pytest.mark.parametrize("encoding", ["identity", "gzip"])
async def test_large_document_is_handed_to_the_connection_in_pieces(
    served: Served, monkeypatch: pytest.MonkeyPatch, encoding: str
) -> None:
    async with served.session() as session:
        whole = await session.get("/openapi/v2")
        body = await whole.read()
        monkeypatch.setattr(response_encoding, "MAX_WHOLE_BYTES", len(body) - 1)
        write, written = StreamWriter._write, []

        def recorded(writer: StreamWriter, chunk: bytes) -> None:
            written.append(len(chunk))
            write(writer, chunk)

        monkeypatch.setattr(StreamWriter, "_write", recorded)
        monkeypatch.setattr(StreamWriter, "_writelines", lambda writer, parts: recorded(writer, b"".join(parts)))
        response = await session.get("/openapi/v2", headers={"Accept-Encoding": encoding})
        assert await response.read() == body
    assert response.headers["ETag"] == whole.headers["ETag"]
    assert response.headers.get("Content-Encoding", "identity") == encoding
    assert max(written) < 70_000 < len(body)


async def test_store_is_read_in_pages_bounded_in_bytes(
    api: Api, store: MemoryStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in range(40):
        await api.create(CONFIG_MAPS, config_map(f"c{number}", text="x" * 1_000_000))
    read, sizes_read = store.range, []

    async def recorded(*arguments: Any, **options: Any) -> RangeResult:
        page = await read(*arguments, **options)
        sizes_read.append(sum(len(pair.value) for pair in page.items))
        return page

    monkeypatch.setattr(store, "range", recorded)
    first = await api.list(CONFIG_MAPS, limit=1)
    await api.create(CONFIG_MAPS, config_map("later"))
    # Its cache does not reach back to the first page.
    async with api_server(store) as restarted:
        assert len(await restarted.names(CONFIG_MAPS)) == 41
        second = await restarted.list(CONFIG_MAPS, limit=500, continue_token=first.continue_token)
        third = await restarted.list(CONFIG_MAPS, limit=500, continue_token=second.continue_token)
    assert [len(second.items), second.remaining, len(third.items), third.continue_token] == [34, 5, 5, ""]
    assert max(sizes_read) < 3_100_000


async def test_slow_sender_is_limited_in_bytes_and_time(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "MAX_USER_BYTES", 3 << 20)
    monkeypatch.setattr(uploads, "BODY_TIMEOUT", 1.0)
    host, _, port = served.config.rest_address.rpartition(":")
    head = f"POST {MAPS} HTTP/1.1\r\nHost: k\r\nContent-Length: {2 << 20}\r\n\r\n{{".encode()
    connections = [await asyncio.open_connection(host, int(port), ssl=served.context()) for _ in range(2)]
    for _, writer in connections:
        writer.write(head)
    statuses = [(await reader.readline()).split()[1] for reader, _ in connections]
    for _, writer in connections:
        writer.transport.abort()
    assert sorted(statuses) == [b"429", b"504"]


async def test_why_answers_for_an_ingress_with_hundreds_of_backends(api: Api, served: Served) -> None:
    backends = ({"service": {"name": f"s{n}", "port": {"number": 80}}} for n in range(400))
    paths = [{"path": "/", "pathType": "Prefix", "backend": backend} for backend in backends]
    await api.create(INGRESS_CLASSES, {"metadata": {"name": "c"}, "spec": {"controller": "example.com/c"}})
    spec = {"ingressClassName": "c", "rules": [{"http": {"paths": paths}}]}
    await api.create(INGRESSES, {"metadata": {"name": "i"}, "spec": spec})
    async with served.session() as session:
        answer = await (await session.get("/kybern/v1/why?kind=ingress&name=i")).json()
    assert answer["unseen"] == ["further objects: there are too many to read"]


async def test_node_authorizer_decodes_an_ingress_once(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    backend = {"service": {"name": "s", "port": {"number": 80}}}
    spec = {"defaultBackend": backend, "tls": [{"secretName": f"s{n}"} for n in range(5)]}
    await api.create(INGRESSES, {"metadata": {"name": "i"}, "spec": spec})
    await api.server.cacher.fresh()
    document, decoded = Entry.document, []

    def recorded(entry: Entry) -> dict[str, Any]:
        decoded.append(entry.name)
        return document(entry)

    monkeypatch.setattr(Entry, "document", recorded)
    node = api.as_user(User("system:node:n1", ("system:nodes",)))
    for number in range(5):
        assert not await node.names(SECRETS, fields=f"metadata.name=s{number}")
    assert decoded.count("i") == 1


async def test_delete_body_is_limited(served: Served) -> None:
    async with served.session() as session:
        response = await session.delete(f"{MAPS}/c", json={"dryRun": ["All"] * 3000})
        assert (response.status, "DeleteOptions" in await response.text()) == (413, True)


async def test_metrics_get_no_series_from_the_clients_text(served: Served) -> None:
    async with served.session() as session:
        await (await session.get(f"{MAPS}?dryRun=made-up")).read()
        assert "made-up" not in await (await session.get("/metrics")).text()


async def test_write_stream_pauses_while_its_answers_are_not_read() -> None:
    started = 0

    class Writes:
        async def create(self, *_: object) -> pb.Object:
            nonlocal started
            started += 1
            return pb.Object(json=bytes(1 << 20))

    async def requests() -> AsyncIterator[pb.WriteRequests]:
        for number in range(50):
            await asyncio.sleep(0)
            yield pb.WriteRequests(requests=[pb.WriteRequest(id=number, create=pb.CreateRequest())])

    responses = write_stream.WriteStream(Writes(), None).run(requests())  # type: ignore[arg-type]
    batches = [await anext(responses)]
    for _ in range(500):
        await asyncio.sleep(0)
    assert started <= 12
    batches += [batch async for batch in responses]
    assert [len(batch.responses) for batch in batches] == [1] * 50


def test_audit_backlog_sheds_bodies_and_then_events(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    disk = threading.Event()
    monkeypatch.setattr(audit, "MAX_BACKLOG_BYTES", 100_000)
    monkeypatch.setattr(audit, "_decode_body", lambda *_, **__: disk.wait(60))
    with audit_log(tmp_path, "Request") as log:
        for _ in range(100):
            log.write(RequestInfo("POST"), AuditExchange("/", [], "", log.clock.now(), request=bytes(20_000)))
        disk.set()
    written = events(tmp_path)
    assert 3 < len(written) < 30
    assert ["requestObject" in event for event in written[:4]] == [True, True, True, False]
    assert written[-1]["annotations"] == {"audit.k8s.io/truncated": "true"}
    assert [record.levelno for record in caplog.records if "dropped" in record.message][:1] == [logging.WARNING]
    assert [finding.reason for finding in problems().current()] == ["AuditEventsDropped"]
