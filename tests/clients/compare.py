"""Asks Kybern and a real kube-apiserver the same, and prints where they differ.

    python -m tests.clients.compare PATH/TO/kube-apiserver roles|discovery|samples|KIND... (default: all of them)

Both run on loopback for the length of the command, Kubernetes on Debian's etcd. Each kind is created, shown as a table,
and then created and replaced as a dry run with every field changed in turn. So are the objects in samples.yaml.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from itertools import product
from pathlib import Path
from typing import Any

import aiohttp
import yaml

from kybern.api import protobuf, resources, schema
from kybern.api.resources import Resource
from kybern.client.memory_store import MemoryStore
from kybern.config.models import Cluster
from master.apiserver.server import ApiServer
from master.auth.request import Access
from master.interface import User
from tests.integration.apiserver.api import Api
from tests.integration.apiserver.test_lifecycles import NAMES, STORED, made
from tests.integration.apiserver.variants import nearby, variants
from tests.integration.rest.serving import Served, serve
from tests.ports import free_port
from tests.unit.master.apiserver.test_default_roles import default_authorizer

Session = aiohttp.ClientSession
TABLE = {"Accept": "application/json;as=Table;v=v1;g=meta.k8s.io"}
SAMPLES = Path(__file__).with_name("samples.yaml").read_text()
DRY = "?dryRun=All&fieldValidation=Strict"
# Pod templates and the further lists of containers have the rules of pods and their containers.
SKIPPED = (
    ".metadata", ".status", ".template.spec", ".jobTemplate.spec", ".initContainers", ".ephemeralContainers",
    ".openAPIV3Schema",
)  # fmt: skip
# Kybern serves these fields. Kubernetes 1.34 would drop them unchecked.
GATES = (
    "ClusterTrustBundle", "ClusterTrustBundleProjection", "ContainerRestartRules", "ContainerStopSignals",
    "DRAConsumableCapacity", "DRADeviceTaints", "DRAPartitionableDevices", "EnvFiles", "HostnameOverride",
    "HPAConfigurableTolerance", "HPAScaleToZero", "ImageVolume", "MaxUnavailableStatefulSet", "PodCertificateRequest",
)  # fmt: skip
# Values that each server generates.
OWN = re.compile(
    r"uid$|Timestamp|resourceVersion|managedFields|clusterIP|[nN]odePort$|podCIDR|TransitionTime|timeAdded"
)


@contextlib.asynccontextmanager
async def kubernetes(program: str, ours: Served) -> AsyncIterator[Session]:
    """A kube-apiserver that shares our certificates."""
    store, peer, port = f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}", free_port()
    etcd = (
        f"--listen-client-urls={store} --advertise-client-urls={store} --listen-peer-urls={peer} "
        f"--initial-advertise-peer-urls={peer} --initial-cluster=default={peer}"
    )
    flags = (
        f"--etcd-servers={store} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port} "
        "--endpoint-reconciler-type=none --tls-cert-file=server.crt --tls-private-key-file=server.key "
        "--client-ca-file=ca.crt --authorization-mode=Node,RBAC --service-account-key-file=server.key "
        "--service-account-signing-key-file=server.key --service-account-issuer=https://kubernetes.default.svc "
        "--service-cluster-ip-range=10.96.0.0/16 --allow-privileged --runtime-config=api/all=true "
        f"--feature-gates={','.join(f'{gate}=true' for gate in GATES)}"
    )
    async with contextlib.AsyncExitStack() as stack:
        for command in (["etcd", *etcd.split()], [program, *flags.split()]):
            process = await asyncio.create_subprocess_exec(*command, cwd=ours.folder, stderr=subprocess.DEVNULL)
            stack.push_async_callback(process.wait)
            stack.callback(process.kill)
        connector = aiohttp.TCPConnector(ssl=ours.context())
        session = await stack.enter_async_context(Session(f"https://127.0.0.1:{port}", connector=connector))
        async with asyncio.timeout(180):
            while True:
                with contextlib.suppress(aiohttp.ClientError):
                    async with session.get("/readyz", raise_for_status=True):
                        break
                await asyncio.sleep(0.5)
        yield session


def differences(ours: Any, theirs: Any, path: str = "") -> Iterator[str]:
    if isinstance(ours, list) and isinstance(theirs, list):
        ours, theirs = dict(enumerate(ours)), dict(enumerate(theirs))
    if OWN.search(path):
        return
    if isinstance(ours or {}, dict) and isinstance(theirs or {}, dict):
        # Go writes some empty values that mean nothing.
        for key in sorted({*(ours or ()), *(theirs or ())}):
            yield from differences((ours or {}).get(key), (theirs or {}).get(key), f"{path}.{key}")
    elif ours != theirs:
        yield f"{path} is {ours!r}, in Kubernetes {theirs!r}"


def prefix(resource: Resource) -> str:
    return f"/apis/{resource.api_version}" if resource.group else "/api/v1"


def collection(resource: Resource) -> str:
    return f"{prefix(resource)}{'/namespaces/default' if resource.namespaced else ''}/{resource.plural}"


class Comparison:
    """Both servers, and how often they agreed."""

    def __init__(self, ours: Session, theirs: Session) -> None:
        self.sessions = ours, theirs
        self.counts = Counter[str]()
        self._said: set[str] = set()

    async def ask(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> list[Any]:
        answers = []
        for session in self.sessions:
            try:
                async with session.request(method, path, json=body, headers=headers) as response:
                    answers.append(await response.json() if "json" in response.content_type else {"status": "Failure"})
            except aiohttp.ServerDisconnectedError:
                answers.append({"status": "Failure", "code": 500, "message": "the server closed the connection"})
        return answers

    def differ(self, subject: str, ours: Any, theirs: Any) -> bool:
        found = {f"differs: {subject} {text}" for text in differences(ours, theirs)}
        for line in sorted(found - self._said):
            print(line)
        self._said |= found
        return bool(found)

    async def roles(self) -> None:
        """Our authorizer's decision for each of Kubernetes' cluster roles, verb, resource and subresource."""
        authorizer = default_authorizer()
        _, theirs = await self.ask("GET", "/apis/rbac.authorization.k8s.io/v1/clusterroles")
        places = [(r, s) for r in resources.BUILT_IN for s in ("", *(s.name for s in r.subresources))]
        for role in (it for it in theirs["items"] if "aggregationRule" not in it):
            name = role["metadata"]["name"]
            rules = [it for it in role["rules"] if "resources" in it and "resourceNames" not in it]
            given = {one for it in rules for one in product(it["verbs"], it["apiGroups"], it["resources"])}
            for (resource, sub), verb in product(places, resources.ALL_VERBS):
                names = f"{resource.plural}/{sub}".rstrip("/"), f"*/{sub}", "*"
                expected = not given.isdisjoint(product((verb, "*"), (resource.group, "*"), names))
                allowed = authorizer.decide(Access(User(f"as {name}"), verb, resource, "team", subresource=sub)).allowed
                self.counts["decisions the same" if allowed == expected else "decisions that differ"] += 1
                if allowed != expected:
                    print(f"role: {name} {'may' if allowed else 'may not'} {verb} {resource}/{sub}")

    async def discovery(self) -> None:
        for path in sorted({prefix(r) for r in resources.BUILT_IN}):
            ours, theirs = (
                {
                    r["name"]: {**r, "storageVersionHash": "", "verbs": sorted(r["verbs"])}
                    for r in a.get("resources", ())
                }
                for a in await self.ask("GET", path)
            )
            self.differ(path, {name: ours.get(name) for name in theirs}, theirs)

    async def samples(self) -> None:
        for sample in yaml.safe_load_all(SAMPLES):
            resource = next(r for r in STORED if r.kind == sample["kind"])
            for change, document in (("as it is", sample), *nearby(schema.load(resource), sample)):
                if not change.startswith((".kind=", ".apiVersion=", ".metadata", ".status")):
                    named = {**document, "metadata": {"name": "sample"}}
                    answers = await self.ask("POST", collection(resource) + DRY, named)
                    self._judge(resource, f"create {change}", *answers)

    async def kind(self, resource: Resource) -> None:
        path = collection(resource)
        one, two = NAMES.get(resource.kind, ("one", "two"))
        base = {"apiVersion": resource.api_version, "kind": resource.kind, **made(resource, one)}
        ours, theirs = await self.ask("POST", path, base)
        if theirs.get("status") == "Failure":
            print(f"left out: {resource.kind}: {theirs.get('message')}")
            return
        self.differ(resource.kind, ours, theirs)
        async with self.sessions[1].get(f"{path}/{one}", headers={"Accept": protobuf.MEDIA_TYPE}) as response:
            self.differ(f"{resource.kind} from Protobuf", protobuf.decode_protobuf(await response.read()), theirs)
        tables = [
            {
                f"{c['name']}/{c['priority']}": re.sub(r"^\d+s$|^10\.96\..*|^20.*z$|uid=.*", "...", str(cell).lower())
                + "|"
                for c, cell in zip(t["columnDefinitions"], t["rows"][0]["cells"], strict=False)
            }
            for t in await self.ask("GET", f"{path}/{one}", headers=TABLE)
        ]
        self.differ(f"{resource.kind} table", *tables)
        missing = {**base, **made(resource, two)}
        self._judge(resource, "create by PUT", *await self.ask("PUT", f"{path}/{two}{DRY}", missing))
        for change, document in variants(schema.load(resource), missing, SKIPPED):
            if change.startswith((".kind=", ".apiVersion=")):
                continue
            if self._judge(resource, f"create {change}", *await self.ask("POST", path + DRY, document)):
                patch = {**document, "metadata": {}}
                merge = {"Content-Type": "application/merge-patch+json"}
                self._judge(resource, f"change {change}", *await self.ask("PATCH", f"{path}/{one}{DRY}", patch, merge))
        self.differ(f"{resource.kind} deleted", *(a["kind"] for a in await self.ask("DELETE", f"{path}/{one}")))

    def _judge(self, resource: Resource, what: str, ours: Any, theirs: Any) -> bool:
        """Count and print; whether both accepted."""
        we, they = (a.get("message", "?") if a.get("status") == "Failure" else "" for a in (ours, theirs))
        if ours.get("code") == 500:
            verdict = "fault"
        elif "unknown field" in they:
            return False
        elif bool(we) != bool(they):
            verdict = "stricter" if we else "laxer"
        else:
            other = not we and self.differ(resource.kind, ours, theirs)
            self.counts["stored otherwise" if other else "the same"] += 1
            return not we
        self.counts[verdict] += 1
        print(f"{verdict}: {resource.kind} {what[:200]} -> {(we or they).split(' is invalid: ')[-1][:400]!r}")
        return False


async def main(program: str, *chosen: str) -> None:
    store = MemoryStore()
    with tempfile.TemporaryDirectory() as folder:
        async with (
            ApiServer(store, cluster=Cluster(default_toleration_seconds=300)) as server,
            serve(server.handlers, server.authenticator, Path(folder)) as served,
            served.session() as ours,
            kubernetes(program, served) as theirs,
        ):
            await Api(server).create(resources.NAMESPACES, {"metadata": {"name": "default"}})
            both = Comparison(ours, theirs)
            for name in ("default", "a"):
                account = {"metadata": {"name": name}, "automountServiceAccountToken": False}
                await both.ask("POST", "/api/v1/namespaces/default/serviceaccounts", account)
            for part in (both.roles, both.discovery, both.samples):
                if not chosen or part.__name__ in chosen:
                    await part()
            for resource in STORED:
                if not chosen or resource.kind in chosen:
                    await both.kind(resource)
            print(dict(both.counts))
    await store.close()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
