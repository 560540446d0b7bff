"""Runs on a test's host: makes every kind of credential with a kubeconfig, or tries those on a master's ports.

    every_credential.py make KUBECONFIG FOLDER [--admin]
    every_credential.py try FOLDER MASTER_ADDRESS

A port that does not answer is an error, so that it never passes for a refusal.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import dataclasses
import http.client
import json
import secrets
import socket
import ssl
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from cli.cluster.host import discovery, join_tokens
from cli.cluster.users import accounts, dashboard, tokens
from kybern import pki
from kybern.api.errors import Reason
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.api.kinds.rbac import ROLE_BINDINGS
from kybern.api.records.routes.administration import JOINING_PATH
from kybern.api.resources import PODS, SECRETS, SERVICE_ACCOUNTS, Resource
from kybern.bootstrap import bundles
from kybern.bootstrap.cluster_file import Ports
from kybern.client.kubeconfig import Access, read_access
from kybern.client.objects import ObjectsClient
from kybern.pb.v1 import joining_pb2, joining_pb2_grpc
from kybern.rpc.credentials import DIRECT_OPTIONS

DAY = timedelta(days=1)
PORTS = Ports()
TIMEOUT = 30
ACCOUNT = "deploy"


async def make(access: Access, folder: Path, *, admin: bool) -> None:
    """Write tokens to NAME.token, and certificates with their keys to NAME.pem."""
    api, name = ObjectsClient(access), f"made-{secrets.token_hex(3)}"
    made = {
        "own": access.token or access.certificate + access.key,
        "dashboard": await dashboard.token_of_caller(api, access.token, DAY),
        **await _tokens(api, name, admin=admin),
    }
    deploy = ObjectsClient(_holder(access, made["requested"]))
    with accounts.ignoring(Reason.FORBIDDEN):
        made["requested-in-turn"] = await tokens.request_token(deploy, "default", "default", DAY)
    if admin:
        made["added-user"] = (await accounts.add(api, name, "cluster-admin", (), DAY))[0].token
        added = ObjectsClient(_holder(access, made["added-user"]))
        for kind, client in (("join-node", api), ("join-master", api), ("join-in-turn", added)):
            await join_tokens.invite(client, token := join_tokens.new_token(master=kind != "join-node"))
            made[kind] = token.text
        made["certificate"] = await _certificate(api, name)
        made["certificate-in-turn"] = await _certificate(added, f"{name}-2")
        made["joined-machine"] = await _machine(api, name, str(made["join-node"]), folder)
    _write(folder, made)


def _write(folder: Path, made: dict[str, Any]) -> None:
    for kind, value in made.items():
        if isinstance(value, str):
            (folder / f"{kind}.token").write_text(value)
        else:
            (folder / f"{kind}.pem").write_bytes(value)


def _holder(access: Access, token: Any) -> Access:
    return dataclasses.replace(access, token=token, certificate=b"", key=b"")


async def _tokens(api: ObjectsClient, name: str, *, admin: bool) -> dict[str, Any]:
    with accounts.ignoring(Reason.ALREADY_EXISTS):
        await api.create(SERVICE_ACCOUNTS, {"metadata": {"name": ACCOUNT}}, "default")
    if admin:
        binding = {
            "metadata": {"name": name},
            "roleRef": {"kind": "ClusterRole", "name": "edit"},
            "subjects": [{"kind": "ServiceAccount", "name": ACCOUNT}],
        }
        await api.create(ROLE_BINDINGS, binding, "default")
    metadata = {"name": name, "annotations": {"kubernetes.io/service-account.name": ACCOUNT}}
    await api.create(SECRETS, {"metadata": metadata, "type": "kubernetes.io/service-account-token"}, "default")
    containers = [{"name": "main", "image": "none"}]
    spec = {"serviceAccountName": ACCOUNT, "schedulerName": "none", "containers": containers}
    await api.create(PODS, {"metadata": {"name": name}, "spec": spec}, "default")
    made = {
        "requested": await tokens.request_token(api, "default", ACCOUNT, 36500 * DAY),
        "token-secret": (await _filled(api, SECRETS, name, "data", "token")).decode(),
    }
    for kind in ("Pod", "Secret"):
        request = {"spec": {"expirationSeconds": 3607, "boundObjectRef": {"kind": kind, "name": name}}}
        answer = await api.create(SERVICE_ACCOUNTS, request, "default", name=ACCOUNT, subresource="token")
        made[f"bound-to-{kind.lower()}"] = json.loads(answer)["status"]["token"]
    return made


async def _filled(api: ObjectsClient, resource: Resource, name: str, part: str, field: str) -> bytes:
    """A field in base64, once a controller has written it."""
    async with asyncio.timeout(4 * TIMEOUT):
        while True:
            if value := json.loads(await api.read(resource, name, "default")).get(part, {}).get(field):
                return base64.b64decode(value)
            await asyncio.sleep(0.3)


async def _certificate(api: ObjectsClient, name: str) -> bytes:
    key, subject = ec.generate_private_key(ec.SECP256R1()), x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    request = x509.CertificateSigningRequestBuilder().subject_name(subject).sign(key, hashes.SHA256())
    spec = {
        "request": base64.b64encode(request.public_bytes(serialization.Encoding.PEM)).decode(),
        "signerName": "kubernetes.io/kube-apiserver-client",
        "usages": ["client auth"],
    }
    created = json.loads(await api.create(CERTIFICATE_REQUESTS, {"metadata": {"name": name}, "spec": spec}))
    created["status"] = {"conditions": [{"type": "Approved", "status": "True", "reason": "Test"}]}
    path = f"/apis/certificates.k8s.io/v1/certificatesigningrequests/{name}/approval"
    await api.ask("PUT", path, {}, json.dumps(created).encode())
    return await _filled(api, CERTIFICATE_REQUESTS, name, "status", "certificate") + pki.private_key_pem(key)


async def _machine(api: ObjectsClient, name: str, token: str, folder: Path) -> bytes:
    """The certificate of a node that joins and never starts. Its address is only a name in that certificate."""
    target = await api.get(JOINING_PATH, {})
    request = joining_pb2.JoinRequest(token=token, kind=joining_pb2.HOST_KIND_NODE, name=name, address="192.0.2.77")
    bundle = await discovery.request_bundle(target["address"], target["authority"].encode(), request)
    await asyncio.to_thread((folder / "bundle").write_bytes, bundle)
    files = bundles.unpack(folder / "bundle")[1]
    return b"".join(data for path, data in files.items() if Path(path).name in ("node.crt", "node.key"))


def accepting(file: Path, master: str) -> Iterator[str]:
    """The ports that recognize a credential, whether or not it has any right there."""
    token = file.read_text() if file.suffix == ".token" else ""
    pages = {
        "REST": (PORTS.rest, "GET", "/api/v1/namespaces/default/secrets"),
        "image push": (PORTS.rest, "PUT", "/kybern/v1/images/blob"),
        "dashboard": (PORTS.rest, "GET", "/kybern/v1/summaries/namespaces"),
        "agent": (PORTS.agent, "GET", "/pods"),
    }
    for name, (port, method, path) in pages.items():
        if _status(master, port, method, path, token, None if token else file) != 401:
            yield name
    authority = _authority(master)
    if token:
        request = joining_pb2.JoinRequest(token=token, name="none", address="192.0.2.77")
        with _channel(master, PORTS.join, grpc.ssl_channel_credentials(authority)) as channel:
            # Without a kind, no host is admitted.
            if _is_recognized(joining_pb2_grpc.JoiningStub(channel).Join, request):
                yield "join"
        return
    if _completes_handshake(master, PORTS.store, file):
        yield "store"
    if _completes_handshake(master, PORTS.grpc, file):
        pem = file.read_bytes()
        with _channel(master, PORTS.grpc, grpc.ssl_channel_credentials(authority, pem, pem)) as channel:
            if _is_recognized(channel.unary_unary("/kybern.v1.Objects/Get"), b""):
                yield "gRPC"


def _context(pem: Path | None, protocol: str) -> ssl.SSLContext:
    """It trusts any server, because the test may have replaced the CAs, and only the server's verdict counts."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols([protocol])
    if pem is not None:
        context.load_cert_chain(pem)
    return context


def _status(master: str, port: int, method: str, path: str, token: str, pem: Path | None) -> int:
    connection = http.client.HTTPSConnection(master, port, timeout=TIMEOUT, context=_context(pem, "http/1.1"))
    with contextlib.closing(connection):
        try:
            connection.request(method, path, headers={"Authorization": f"Bearer {token}"} if token else {})
            status = connection.getresponse().status
        except (ssl.SSLError, ConnectionResetError, BrokenPipeError):
            if pem is None:
                raise
            return 401
    assert status < 500, f"{path} answers {status}"
    return status


def _completes_handshake(master: str, port: int, pem: Path) -> bool:
    """Whether a gRPC server that has seen the certificate sends its settings."""
    with (
        socket.create_connection((master, port), TIMEOUT) as raw,
        contextlib.suppress(ssl.SSLError, ConnectionResetError, BrokenPipeError),
        _context(pem, "h2").wrap_socket(raw) as connection,
    ):
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        return bool(connection.recv(1))
    return False


def _authority(master: str) -> bytes:
    with socket.create_connection((master, PORTS.join), TIMEOUT) as raw, _context(None, "h2").wrap_socket(raw) as tls:
        return "".join(map(ssl.DER_cert_to_PEM_cert, discovery._peer_chain(tls)[1:])).encode()


def _channel(master: str, port: int, credentials: grpc.ChannelCredentials) -> grpc.Channel:
    return grpc.secure_channel(f"{master}:{port}", credentials, DIRECT_OPTIONS)


def _is_recognized(method: Any, request: object) -> bool:
    try:
        method(request, timeout=TIMEOUT)
    except grpc.RpcError as error:
        if error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.UNIMPLEMENTED):
            raise
        return error.code() != grpc.StatusCode.UNAUTHENTICATED
    return True


def main(verb: str, first: str, second: str, *options: str) -> None:
    if verb == "make":
        Path(second).mkdir(parents=True, exist_ok=True)
        asyncio.run(make(read_access([Path(first)]), Path(second), admin="--admin" in options))
        return
    files = [*Path(first).glob("*.token"), *Path(first).glob("*.pem")]
    assert files, f"{first} has no credentials"
    with ThreadPoolExecutor(8) as pool:
        for file, ports in zip(files, pool.map(lambda file: list(accepting(file, second)), files), strict=True):
            print("".join(f"{file.stem} at {port}\n" for port in ports), end="")


if __name__ == "__main__":
    main(*sys.argv[1:])
