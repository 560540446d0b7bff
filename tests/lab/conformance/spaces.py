"""A test's own namespace in a lab, reached over HTTPS and WebSockets as Kubernetes' clients reach it."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import json
import threading
from collections.abc import Callable, Iterator
from typing import Any, TypeVar
from urllib.parse import urlencode, urlsplit

from kybern.api import resources
from kybern.client.kubeconfig import read_access
from kybern.client.rest import Api, context_of
from kybern.document import Document
from lab.cluster.state import Lab
from tests.closing_loop import run_and_close
from tests.waiting import eventually, eventually_async

T = TypeVar("T")

MERGE, STRATEGIC = "application/merge-patch+json", "application/strategic-merge-patch+json"
_STORED = {resource.kind: resource for resource in resources.built_in().stored()}
# What Kubernetes' suite allows a pod for its start.
_TIMEOUT = 300.0
_STDOUT, _STDERR, _STATUS = 1, 2, 3


class RefusedError(Exception):
    """The API's answer, if it is no success."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(f"{code}: {text}")
        self.code = code


def conditions(document: Document) -> dict[str, Document]:
    """An object's conditions by their type."""
    return {each["type"]: each for each in document.get("status", {}).get("conditions", ())}


def holds(document: Document, condition: str) -> bool:
    return conditions(document).get(condition, {}).get("status") == "True"


class Space:
    """Objects are named by their kind, or for custom resources by the path of their collection."""

    def __init__(self, lab: Lab, name: str, ended: threading.Event) -> None:
        self.lab, self.name = lab, name
        self._ended = ended
        self._access = read_access([lab.kubeconfig])
        server = urlsplit(self._access.server).netloc
        self._connection = http.client.HTTPSConnection(server, context=context_of(self._access), timeout=90)

    def close(self) -> None:
        self._connection.close()

    @contextlib.contextmanager
    def opened(self) -> Iterator[None]:
        """Make the namespace, and delete it afterwards. An error gets a note with the namespace's warnings."""
        self.create("Namespace", self.name)
        self.wait("ServiceAccount", "default", bool)
        try:
            yield
        except Exception as error:
            # It may be in the middle of an answer. The next request opens it again.
            self.close()
            warnings = self.items("Event", fieldSelector="type=Warning")
            error.add_note("\n".join(f"{e['involvedObject']['name']}: {e['reason']}: {e['message']}" for e in warnings))
            raise
        finally:
            self.request("DELETE", self.path("Namespace", self.name))

    def path(self, kind: str, name: str = "", sub: str = "", *, everywhere: bool = False) -> str:
        if resource := _STORED.get(kind):
            prefix = "/api" if resource.api_version == "v1" else "/apis"
            scope = f"/namespaces/{self.name}" if resource.namespaced and not everywhere else ""
            kind = f"{prefix}/{resource.api_version}{scope}/{resource.plural}"
        return "/".join(filter(None, (kind, name, sub)))

    def request(
        self, method: str, path: str, body: Any = None, media_type: str = "application/json", **query: Any
    ) -> tuple[int, str]:
        """The code and the text of the answer. Redirects are not followed."""
        data = None if body is None else json.dumps(body)
        headers = {"Content-Type": media_type, "Accept": "application/json, */*"}
        self._connection.request(method, f"{path}?{urlencode(query)}" if query else path, data, headers)
        with self._connection.getresponse() as answer:
            return answer.status, answer.read().decode()

    def text(self, method: str, path: str, body: Any = None, media_type: str = "application/json", **query: Any) -> str:
        code, text = self.request(method, path, body, media_type, **query)
        if code >= 300:
            raise RefusedError(code, json.loads(text)["message"] if text.startswith("{") else text)
        return text

    def create(self, kind: str, name: str, metadata: Document | None = None, **fields: Any) -> Any:
        head = {"apiVersion": _STORED[kind].api_version, "kind": kind, "metadata": {"name": name, **(metadata or {})}}
        return self.post(self.path(kind), head | fields)

    def post(self, path: str, document: Document) -> Any:
        return json.loads(self.text("POST", path, document, fieldValidation="Strict"))

    def get(self, kind: str, name: str = "", sub: str = "", **query: Any) -> Any:
        return json.loads(self.text("GET", self.path(kind, name, sub), **query))

    def exists(self, kind: str, name: str) -> bool:
        code, text = self.request("GET", self.path(kind, name))
        assert code in (200, 404), text
        return code == 200

    def items(self, kind: str, **query: Any) -> list[Document]:
        return list(self.get(kind, **query)["items"])

    def patch(self, kind: str, name: str, patch: Document, sub: str = "", media_type: str = STRATEGIC) -> Any:
        return json.loads(self.text("PATCH", self.path(kind, name, sub), patch, media_type))

    def update(self, kind: str, name: str, change: Callable[[Any], object], sub: str = "") -> Any:
        """Read, change in place and replace; again if somebody else has written in between."""
        while True:
            document = self.get(kind, name, sub)
            change(document)
            try:
                return json.loads(self.text("PUT", self.path(kind, name, sub), document))
            except RefusedError as refusal:
                if refusal.code != 409 or self._ended.is_set():
                    raise

    def delete(self, kind: str, name: str = "", **query: Any) -> None:
        self.text("DELETE", self.path(kind, name), **query)

    def evict(self, pod: str) -> None:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod, "namespace": self.name}}
        self.post(self.path("Pod", pod, "eviction"), eviction)

    def events_since(
        self, kind: str, version: str, enough: Callable[[list[Document]], bool], **query: Any
    ) -> list[Document]:
        """What a watch from that resource version gets. It is repeated for longer until it has got enough."""
        for seconds in (2, 8, 60):
            lines = self.text("GET", self.path(kind), watch=1, resourceVersion=version, timeoutSeconds=seconds, **query)
            if enough(events := [json.loads(line) for line in lines.splitlines()]):
                break
        return events

    def until(self, condition: Callable[[], T | None], what: str | Callable[[], str], timeout: float = _TIMEOUT) -> T:
        """The first true result. A missing field or object, and a failed assertion, count as "not yet"."""

        def attempt() -> T | None:
            if self._ended.is_set():
                raise InterruptedError
            return condition()

        not_yet = (LookupError, AssertionError, RefusedError)
        return eventually(attempt, what, timeout=timeout, interval=1, retry_on=not_yet)

    def wait(self, kind: str, name: str, condition: Callable[[Any], object]) -> Any:
        """An object, once it meets a condition."""
        return self.until(
            lambda: document if condition(document := self.get(kind, name)) else None,
            lambda: f"{kind} {name}: {json.loads(self.request('GET', self.path(kind, name))[1]).get('status')}",
        )

    def gone(self, kind: str, name: str) -> None:
        self.until(lambda: not self.exists(kind, name), f"{kind} {name} is gone")

    def ready(self, pod: str) -> Any:
        return self.wait("Pod", pod, lambda found: holds(found, "Ready"))

    def start(self, pod: str, spec: Document, **metadata: Any) -> Any:
        """Create a pod with its name as the label `app`, and wait until it is ready."""
        self.create("Pod", pod, {"labels": {"app": pod}, **metadata}, spec=spec)
        return self.ready(pod)

    def finish(self, pod: str, spec: Document) -> str:
        """Run a pod to its end, which must be a success; its first container's log."""
        self.create("Pod", pod, spec={**spec, "restartPolicy": "Never"})
        ended = self.wait("Pod", pod, lambda found: found["status"]["phase"] in ("Succeeded", "Failed"))
        log = self.log(pod, spec["containers"][0]["name"])
        assert ended["status"]["phase"] == "Succeeded", log
        return log

    def log(self, pod: str, container: str = "main") -> str:
        return self.text("GET", self.path("Pod", pod, "log"), container=container)

    def run(self, pod: str, script: str, container: str = "main") -> str:
        """The output of a shell script, which must succeed."""
        return run_and_close(self._run(pod, script, container))

    async def _run(self, pod: str, script: str, container: str) -> str:
        query = [("container", container), ("stdout", "true"), ("stderr", "true")]
        query += [("command", word) for word in ("/bin/sh", "-c", script)]
        channels = dict.fromkeys((_STDOUT, _STDERR, _STATUS), b"")
        opening = Api(self._access).socket(self.path("Pod", pod, "exec"), query, "v5.channel.k8s.io")
        async with asyncio.timeout(_TIMEOUT), opening as socket:
            connection = socket.get_extra_info("socket")
            async for message in socket:
                channels[message.data[0]] += message.data[1:]
        # TLS takes a round trip to close, which this event loop must live to see.
        await eventually_async(lambda: connection is None or connection.fileno() < 0, "the connection is closed")
        assert json.loads(channels[_STATUS])["status"] == "Success", channels
        return channels[_STDOUT].decode().strip()
