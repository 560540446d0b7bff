"""Requests that nobody thought of: each is answered, none with a fault of the server, and refused ones change nothing.

They are generated from the resources, verbs and schemas that the OpenAPI documents are made of. A third has anything in
path, options, headers and body. Those seldom get far, so the others write a valid object with one field changed.
The same few hundred are sent each time; KYBERN_REQUESTS asks for more, KYBERN_SEED for others.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

import pytest
from hypothesis import HealthCheck, Phase, given, seed, settings
from hypothesis import strategies as st

from kybern.api import resources, schema
from kybern.api.resources import Resource
from kybern.client.memory_store import MemoryStore
from kybern.config.models import Cluster
from master.apiserver.server import ApiServer
from tests.integration.apiserver import valid
from tests.integration.apiserver.api import Api
from tests.integration.apiserver.variants import variants
from tests.integration.rest.serving import serve
from tests.property.kybern.api import strategies

COUNT = int(os.environ.get("KYBERN_REQUESTS", "600"))
SEED = int(os.environ.get("KYBERN_SEED", "1"))

ODD = st.sampled_from(["", "0", "-1", "true", "x", "a=b", "!", "a in (b", "99", "All", "é\0", "None", "{}"])
OPTIONS = (
    "labelSelector", "fieldSelector", "limit", "continue", "resourceVersion", "resourceVersionMatch", "watch",
    "sendInitialEvents", "allowWatchBookmarks", "dryRun", "fieldManager", "fieldValidation", "force", "pretty",
    "propagationPolicy", "gracePeriodSeconds", "orphanDependents", "includeObject", "container", "command", "stdout",
)  # fmt: skip
TYPES = (
    "application/json", "application/yaml", "application/vnd.kubernetes.protobuf", "application/json-patch+json",
    "application/merge-patch+json", "application/strategic-merge-patch+json", "application/apply-patch+yaml", "a/b",
)  # fmt: skip
ACCEPTED = (
    "application/json", "application/yaml", "*/*", "text/html", "application/json;as=Table;v=v1;g=meta.k8s.io",
    "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io",
)  # fmt: skip
# Most of the rules are behind a path that is right.
NAMESPACES = ("/namespaces/default",) * 8 + ("/namespaces/none", "")
NAMES = ("",) * 4 + ("/a",) * 6 + ("/default", "/%00")
# There is no node behind this server, and a proxied request is not its own.
ELSEWHERE = ("log", "exec", "attach", "portforward", "proxy")
# These have the rules of pods and containers once more, or contain themselves.
REPEATED = (".template.spec", ".initContainers", ".ephemeralContainers", ".openAPIV3Schema", ".managedFields")


@dataclass(frozen=True)
class Request:
    """A request as it is sent."""

    method: str
    path: str
    query: dict[str, str]
    headers: dict[str, str]
    body: bytes


@st.composite
def requests(draw: st.DrawFn) -> Request:
    resource: Resource = draw(st.sampled_from(resources.BUILT_IN))
    prefix = f"/apis/{resource.api_version}" if resource.group else f"/api/{resource.version}"
    namespace = draw(st.sampled_from(NAMESPACES)) if resource.namespaced else ""
    name = draw(st.sampled_from(NAMES))
    offered = [s.name for s in resource.subresources if s.name not in ELSEWHERE]
    subresource = draw(st.sampled_from(["", "", "/none", *(f"/{s}" for s in offered)])) if name else ""
    method = draw(st.sampled_from(["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD"]))
    query = draw(st.dictionaries(st.sampled_from(OPTIONS), ODD, max_size=3))
    # A watch that is right goes on; it shall not here.
    query["timeoutSeconds"] = "1"
    headers = {"Accept": draw(st.sampled_from(ACCEPTED))}
    body = b""
    if method in ("POST", "PUT", "PATCH", "DELETE"):
        headers["Content-Type"] = draw(st.sampled_from(TYPES))
        document: Any = draw(strategies.damaged(schema.load(resource)) | strategies.STRANGE)
        if isinstance(document, dict) and draw(st.booleans()):
            document["metadata"] = {"name": "a"}
        body = json.dumps(document).encode() if draw(st.integers(0, 9)) else draw(st.binary(max_size=40))
    return Request(method, f"{prefix}{namespace}/{resource.plural}{name}{subresource}", query, headers, body)


def generate() -> list[Request]:
    """All of them; nothing is sent while hypothesis counts."""
    generated: list[Request] = []

    @seed(SEED)
    @settings(
        max_examples=COUNT // 3,
        database=None,
        deadline=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(requests())
    def collect(request: Request) -> None:
        generated.append(request)

    collect()
    return generated + list(nearly_valid(COUNT - len(generated)))


def nearly_valid(count: int) -> Iterator[Request]:
    """Writes of every verb, to objects that are made first."""
    rng = Random(SEED)
    for index, resource in enumerate(valid.STORED):
        prefix = f"/apis/{resource.api_version}" if resource.group else "/api/v1"
        path = f"{prefix}{'/namespaces/default' if resource.namespaced else ''}/{resource.plural}"
        one, two = valid.NAMES.get(resource.kind, ("one", "two"))
        base = {"apiVersion": resource.api_version, "kind": resource.kind, **valid.made(resource, one)}
        yield Request("POST", path, {}, {"Content-Type": TYPES[0]}, json.dumps(base).encode())
        changed = list(variants(schema.load(resource), base, REPEATED))
        for change, document in rng.choices(changed, k=(count + index) // len(valid.STORED) - 1):
            method, name, media_type = rng.choice(
                [
                    ("POST", two, TYPES[0]),
                    ("PATCH", two, TYPES[6]),
                    ("PUT", one, TYPES[0]),
                    *(("PATCH", one, t) for t in TYPES[4:7]),
                ]
            )
            status = "/status" if name == one and change.startswith(".status") else ""
            body = json.dumps({**document, "metadata": {**document.get("metadata", {}), "name": name}}).encode()
            # Writes to the object that exists are real, so that a refused one could leave a trace.
            query = {"fieldManager": "test", **({"dryRun": "All"} if name == two else {})}
            headers = {"Content-Type": media_type, "Accept": rng.choice((ACCEPTED[0], ACCEPTED[4]))}
            yield Request(method, path if method == "POST" else f"{path}/{name}{status}", query, headers, body)


@pytest.mark.timeout(300 + COUNT // 10)
async def test_fuzzed_requests_cause_no_internal_server_error(tmp_path: Path) -> None:
    generated = await asyncio.to_thread(generate)
    store = MemoryStore()
    faults, codes = [], Counter[int]()
    async with ApiServer(store, cluster=Cluster(), rng=Random(1)) as server:
        await Api(server).prepare()
        async with serve(server.handlers, server.authenticator, tmp_path) as served, served.session() as session:
            for one in generated:
                before = await server.storage.revision()
                async with (
                    asyncio.timeout(60),
                    session.request(
                        one.method, one.path, params=one.query, headers=one.headers, data=one.body or None
                    ) as response,
                ):
                    text = await response.text()
                codes[response.status] += 1
                # 504 is what Kubernetes says of a resourceVersion that is still to come.
                if response.status >= 500 and (response.status != 504 or "resourceVersion" not in one.query):
                    faults.append((one, text))
                elif response.status >= 400 and one.method != "HEAD":
                    assert '"Status"' in text or "kind: Status" in text, one
                if (
                    response.status >= 400 or one.query.get("dryRun") == "All"
                ) and await server.storage.revision() != before:
                    faults.append((one, "changed the store"))
    await store.close()
    print("answers:", dict(sorted(codes.items())), *faults, sep="\n")
    assert faults == []
    assert codes[200] + codes[201] > COUNT // 10
