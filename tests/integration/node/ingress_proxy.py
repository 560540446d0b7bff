"""The Ingress server with a real HAProxy on loopback, a fake API, and backends that answer with their namespace."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import ssl
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable
from datetime import timedelta
from pathlib import Path
from typing import Any

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kybern import pki
from kybern.api import resources
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.api.types.gateways import ENTRY, TABLE
from kybern.client.fake import FakeClient
from kybern.client.informer import Informers
from kybern.clock import SystemClock
from kybern.config.live import LiveSettings
from kybern.config.models import Cluster
from kybern.process.event_loop import EventLoop
from node.proxy.ingress.haproxy.process import Haproxy
from node.proxy.ingress.server import IngressServer
from tests.needs import require
from tests.ports import free_port
from tests.unit.node.proxy.objects import service_document
from tests.waiting import eventually_async


async def until(holds: Callable[[], Awaitable[bool]]) -> None:
    await eventually_async(holds, timeout=90)


class Proxy:
    def __init__(self, folder: Path) -> None:
        self.client = FakeClient(SystemClock())
        self.folder = folder
        self.ports = (free_port(), free_port())
        self.backend_ports: dict[str, int] = {}
        self.live = LiveSettings(Cluster())
        self._count = 0
        self.client.put(
            resources.INGRESS_CLASSES, {"metadata": {"name": "kybern"}, "spec": {"controller": "kybern.io/ingress"}}
        )

    @contextlib.asynccontextmanager
    async def agent(self, *, connected: bool = True) -> AsyncIterator[IngressServer]:
        informers = Informers(self.client)
        server = IngressServer(self.client, informers, self.folder, self.ports, SystemClock(), live=self.live)
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(run()) for run in (server.run, informers.run)[: 1 + connected]]
            yield server
            for task in tasks:
                task.cancel()

    def workers(self) -> list[str]:
        """The pids of HAProxy's workers."""
        master = int((self.folder / "haproxy.pid").read_text())
        return Path(f"/proc/{master}/task/{master}/children").read_text().split()

    def tick(self) -> int:
        """A time after all earlier ones."""
        self._count += 1
        return self._count

    def ingress(self, key: str, *rules: str, annotations: dict[str, str] | None = None, **spec: Any) -> None:
        """Rules are `HOST/PATH`; `=` before one makes it Exact, `^` a Prefix."""
        namespace, name = key.split("/")
        backend = {"service": {"name": "web", "port": {"name": "http"}}}
        spec |= {"ingressClassName": "kybern", "rules": []}
        if spec.pop("default", False):
            spec["defaultBackend"] = backend
        for rule in rules:
            host, _, path = rule.lstrip("=^").partition("/")
            kind = {"=": "Exact", "^": "Prefix"}.get(rule[0], "ImplementationSpecific")
            paths = [{"path": f"/{path}", "pathType": kind, "backend": backend}]
            spec["rules"].append({"host": host, "http": {"paths": paths}})
        minutes, seconds = divmod(self.tick(), 60)
        created = f"1970-01-01T00:{minutes:02}:{seconds:02}Z"
        metadata = {
            "namespace": namespace,
            "name": name,
            "creationTimestamp": created,
            "annotations": annotations or {},
        }
        document = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": metadata, "spec": spec}
        self.client.put(resources.INGRESSES, document)

    def table(self, table: dict[str, Any]) -> None:
        data = {ENTRY: msgspec.json.encode(table).decode()}
        self.client.put(resources.CONFIG_MAPS, {"metadata": TABLE._asdict(), "data": data})

    def certificate(self, namespace: str, name: str, *hosts: str, use_rsa: bool = False, common_name: str = "") -> None:
        """A Secret whose certificate has the namespace as its common name, unless it is given another."""
        key = rsa.generate_private_key(65537, 2048) if use_rsa else ec.generate_private_key(ec.SECP256R1())
        subject, now = x509.Name.from_rfc4514_string(f"CN={common_name or namespace}"), pki.utc_now()
        builder = x509.CertificateBuilder(subject, subject, key.public_key(), 1, now, now + timedelta(days=1))
        names = x509.SubjectAlternativeName([x509.DNSName(host) for host in hosts])
        pems = {
            "tls.crt": builder.add_extension(names, False).sign(key, hashes.SHA256()).public_bytes(Encoding.PEM),
            "tls.key": key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
        }
        data = {field: b64encode(pem).decode() for field, pem in pems.items()}
        self.client.put(resources.SECRETS, {"metadata": {"namespace": namespace, "name": name}, "data": data})

    async def settle(self, *, reload: bool = True) -> None:
        """Wait until all changes so far are served. A timeout that no backend has had yet makes HAProxy reload."""
        number = self.tick()
        host, timeout = f"v{number}.marker", {f"{NGINX}proxy-read-timeout": str(1000 + number)} if reload else {}
        self.ingress("marker/marker", f"{host}/", annotations={f"{NGINX}ssl-redirect": "false", **timeout})

        async def served() -> bool:
            # The old worker takes a few more connections while the new one starts.
            return all([await self.get(f"{host}/") == "marker" for _ in range(20)])

        await until(served)

    async def get(self, url: str, *headers: str, host: str = "") -> str:
        """The namespace that answers `HOST/PATH`, or the status."""
        name, _, path = url.partition("/")
        return await self.send(f"GET /{path} HTTP/1.1", f"Host: {host or name}", *headers)

    async def send(self, *head: str, address: str = "127.0.0.1") -> str:
        """The same for a request's first line and its headers."""
        lines = [*head, "Connection: close", "", ""]
        try:
            reader, writer = await asyncio.open_connection(address, self.ports[0])
            with contextlib.closing(writer):
                writer.write("\r\n".join(lines).encode())
                answer = (await reader.read()).decode()
        except OSError:
            return "refused"
        return answer.partition("\r\n\r\n")[2] if answer[9:12] == "200" else answer[9:12]

    async def answers(self, *urls: str) -> list[str]:
        return [await self.get(url) for url in urls]

    async def shown(self, host: str) -> str:
        """The common name of the certificate for a host."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        _, writer = await asyncio.open_connection("127.0.0.1", self.ports[1], ssl=context, server_hostname=host)
        certificate = x509.load_der_x509_certificate(writer.get_extra_info("ssl_object").getpeercert(True))
        writer.transport.abort()
        return str(certificate.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)[0].value)

    async def event(self, name: str, reason: str) -> None:
        """Wait for an event about the object of that name."""

        async def recorded() -> bool:
            events = self.client.all(resources.EVENTS)
            return any((e["involvedObject"]["name"], e["reason"]) == (name, reason) for e in events)

        await until(recorded)


async def _answer(namespace: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
        request = await reader.readuntil(b"\r\n\r\n")
        body = request if request.startswith(b"GET /echo") else namespace.encode()
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))


@contextlib.asynccontextmanager
async def proxy_in(folder: Path) -> AsyncIterator[Proxy]:
    """The namespaces a, b and marker have a Service `web`."""
    require("haproxy")
    proxy = Proxy(folder)
    async with contextlib.AsyncExitStack() as stack:
        for namespace in ("a", "b", "marker"):
            server = await asyncio.start_server(functools.partial(_answer, namespace), "127.0.0.1", 0)
            await stack.enter_async_context(server)
            port = proxy.backend_ports[namespace] = server.sockets[0].getsockname()[1]
            ports = [{"name": "http", "port": port}]
            proxy.client.put(resources.SERVICES, service_document("web", "127.0.0.1", namespace=namespace, ports=ports))
        stack.push_async_callback(Haproxy(folder).stop)
        yield proxy


def on_the_agents_loop(test: Callable[[Proxy], Awaitable[None]]) -> Callable[[Path], None]:
    """Run a test with a proxy on uvloop, whose sockets and child processes fail in other ways than those of asyncio."""

    async def with_proxy(folder: Path) -> None:
        async with proxy_in(folder) as proxy:
            await test(proxy)

    def run(tmp_path: Path) -> None:
        with asyncio.Runner(loop_factory=EventLoop) as runner:
            runner.run(with_proxy(tmp_path))

    return run
