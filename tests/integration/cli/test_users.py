"""`kybern user`, and the commands of a laptop, against a store, a master with an API worker, and an agent."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import shutil
import subprocess
import sys
from datetime import timedelta
from pathlib import Path

import pytest

from cli.cluster.users.tokens import claims_of
from cli.main import run
from kybern import pki
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.rbac import CLUSTER_ROLES
from kybern.api.records.users.credentials import REVOCATIONS
from kybern.bootstrap import health_checks, membership
from kybern.bootstrap.cluster_file import ClusterFile, Layout, NodeOptions, Ports
from kybern.client.grpc import GrpcClient
from kybern.client.kubeconfig import Access, read_access
from kybern.client.objects import ObjectsClient
from kybern.config.loading import dump, load
from kybern.config.models import Audit, Cluster, FakeRuntime, MasterConfig, NodeConfig, Tls
from kybern.pb.v1 import nodes_pb2, nodes_pb2_grpc
from kybern.rpc.credentials import open_channel
from kybern.struct import replace
from tests.integration.store import members
from tests.ports import free_port
from tests.waiting import eventually

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(600),
    # aiohttp does not wait for the TLS shutdown of a connection that it cannot reuse, so a command's event loop may
    # end first. A real command's process ends with its loop.
    pytest.mark.filterwarnings("ignore:unclosed (transport|<socket):ResourceWarning"),
]
HOST = "127.0.0.1"
TIMEOUT = 240
PODS = "/api/v1/namespaces/default/pods"


@dataclasses.dataclass
class Machine:
    folder: Path
    master: MasterConfig
    node: NodeConfig

    @property
    def root(self) -> Path:
        return self.folder / "admin.kubeconfig"

    async def as_root(self, line: str) -> int:
        return await kybern(self.root, f"{line} --dir {self.folder}")

    async def add(self, file: Path, rights: str) -> Access:
        assert await self.as_root(f"user add {file.name} {rights} --out {file}") == 0
        return read_access([file])

    def at_agent(self, access: Access) -> Access:
        return dataclasses.replace(access, server=f"https://{self.node.agent_address}", server_name="", masters=())

    def node_certificate(self, folder: Path, name: str) -> Tls:
        identity = pki.Identity(pki.NODE_USER_PREFIX + name, (pki.GROUP_NODES,))
        tls = Tls(cert=folder / "node.crt", key=folder / "node.key", ca=self.master.tls.ca)
        pki.issue(membership.load_cluster_cas(self.folder).api, identity, pki.utc_now()).write(tls.cert, tls.key)
        return tls


async def kybern(kubeconfig: Path, line: str) -> int:
    return await asyncio.to_thread(run, [*line.split(), f"--kubeconfig={kubeconfig}"])


async def code(access: Access, path: str = PODS) -> int:
    try:
        await ObjectsClient(access).get(path, {})
    except StatusError as error:
        # The agent refuses in plain text.
        return 401 if "Unauthorized" in error.message or "revoked" in error.message else error.code
    return 200


async def until_refused(access: Access, path: str = PODS) -> None:
    await asyncio.to_thread(eventually, lambda: asyncio.run(code(access, path)) == 401, "it is refused", timeout=60)


@contextlib.asynccontextmanager
async def cut_off(stream):
    """The stream is open when the block begins, and must fail after the block."""
    async with contextlib.aclosing(stream):
        await anext(stream)
        yield
        with pytest.raises(StatusError):
            await asyncio.wait_for(drain(stream), 60)


async def drain(stream):
    async for _ in stream:
        pass


def watch(access: Access):
    return ObjectsClient(access).stream("/api/v1/namespaces", {"watch": "true"}, TIMEOUT)


@pytest.fixture(scope="module")
def machine(tmp_path_factory):
    top = tmp_path_factory.mktemp("m1")
    layout, ports = Layout(top / "etc", top / "data"), Ports(*(free_port() for _ in Ports.__annotations__))
    file = ClusterFile(f"https://{HOST}:{ports.rest}", {"m1": HOST}, Cluster(), ports)
    membership.init(file, "m1", layout, pki.utc_now())
    membership.add_local_node(layout, NodeOptions(), pki.utc_now())
    folder = layout.folder
    (folder / "policy.yaml").write_text("rules: [{level: Metadata}]")
    audit = Audit(folder / "policy.yaml", folder / "audit.log")
    master = replace(load(folder / "master.yaml", MasterConfig), audit=audit, api_workers=1)
    node = replace(load(folder / "node.yaml", NodeConfig), runtime=FakeRuntime(), network=False)
    (folder / "master.yaml").write_text(dump(master))
    (folder / "node.yaml").write_text(dump(node))
    with contextlib.ExitStack() as stack:
        for name in ("store", "master", "node"):
            command = [sys.executable, "-m", f"{name}.main", "--config", str(folder / f"{name}.yaml")]
            environment = {**members.environment(top / f"{name}.ready"), "RUNTIME_DIRECTORY": str(top)}
            log = stack.enter_context((folder / f"{name}.log").open("w"))
            stack.callback(stack.enter_context(subprocess.Popen(command, env=environment, stderr=log)).terminate)
        for name in ("master", "node"):
            eventually((top / f"{name}.ready").exists, f"the {name} is ready", timeout=TIMEOUT)
        api = ObjectsClient(read_access([folder / "admin.kubeconfig"]))

        def has_roles():
            roles = asyncio.run(api.list(CLUSTER_ROLES, fields="metadata.name=view")).items
            return bool(roles) and b'"pods"' in roles[0]

        eventually(has_roles, "the roles are complete", timeout=TIMEOUT)
        yield Machine(folder, master, node)


async def test_a_user_has_only_the_role_and_the_audit_log_names_the_user(machine, tmp_path, capsys):
    file = tmp_path / "ada"
    ada = await machine.add(file, "--role view -n default")
    assert file.stat().st_mode & 0o777 == 0o600
    assert [await code(ada), await code(ada, "/api/v1/pods")] == [200, 403]
    for line in ("token create", f"store snapshot save {tmp_path}/s", "user remove kubernetes-admin -y"):
        assert await kybern(file, line) == 1
        assert "forbidden" in capsys.readouterr().err
    assert await kybern(file, "dashboard") == 0
    printed = capsys.readouterr()
    claims = claims_of(printed.out.split()[-1])
    assert claims is not None
    assert claims.issued is not None
    assert (claims.name, claims.expires - claims.issued) == ("ada", timedelta(hours=1))
    assert "good for 60m" in printed.err
    assert "system:serviceaccount:kybern-users:ada" in machine.master.audit.log.read_text()
    assert await machine.as_root(f"user renew ada --out {file} --force") == 0
    assert [await code(ada), await code(read_access([file]))] == [200, 200]
    assert await machine.as_root("user list") == 0
    assert "view in default" in capsys.readouterr().out.partition("NAME")[2]


async def test_a_service_account_of_any_namespace_gets_a_kubeconfig(machine, tmp_path, capsys):
    file = tmp_path / "ci"
    for name, problem in (
        ("default/nobody", "no service account"),
        ("default/a/b", "NAME"),
        ("kybern-users/ada", "NAME"),
    ):
        assert await machine.as_root(f"user renew {name} --out {file}") == 1
        assert problem in capsys.readouterr().err
    assert await machine.as_root(f"user renew default/default --out {file} --force") == 0
    assert await code(read_access([file]), "/api") == 200


@pytest.mark.parametrize(
    "line",
    [
        "eve --role view",
        "eve --role veiw -A",
        "eve --role view -n default -n nowhere",
        "eve --role view -A --ttl 1m",
        "eve --role view -A --out nowhere/file",
        "../eve --role view -A",
        "kubernetes-admin --role view -A",
    ],
)
async def test_bad_input_adds_no_user(machine, tmp_path, monkeypatch, line):
    monkeypatch.chdir(tmp_path)
    assert await machine.as_root(f"user add {line}") == 1
    assert await code(read_access([machine.root]), "/api/v1/namespaces/kybern-users/serviceaccounts/eve") == 404
    assert not list(tmp_path.iterdir())


async def test_removal_ends_watches_dashboard_sessions_and_the_agents_port(machine, tmp_path, capsys):
    file = tmp_path / "bob"
    bob = await machine.add(file, "--role cluster-admin -A")
    assert await kybern(file, "dashboard") == 0
    browser = dataclasses.replace(bob, token=capsys.readouterr().out.split()[-1])
    assert browser.token != bob.token
    assert await code(machine.at_agent(bob), "/pods") == 200
    assert await kybern(file, "user remove bob -y") == 1
    held = {"metadata": {"finalizers": ["example.com/hold"]}}
    await ObjectsClient(bob).patch(resources.SERVICE_ACCOUNTS, "bob", held, "kybern-users")
    async with cut_off(watch(bob)), cut_off(watch(browser)):
        assert await machine.as_root("user remove bob -y") == 0
    await until_refused(machine.at_agent(bob), "/pods")
    successor = await machine.add(file, "--role view -n kube-public --force")
    assert [await code(bob), await code(browser), await code(successor)] == [401, 401, 403]


async def test_a_new_role_keeps_the_kubeconfig_and_ends_what_it_does_not_allow(machine, tmp_path, capsys):
    cy = await machine.add(tmp_path / "cy", "--role cluster-admin -A")
    assert await kybern(tmp_path / "cy", "user set-role cy --role view -A") == 1
    assert await machine.as_root("user set-role cy --role veiw -A") == 1
    async with cut_off(watch(cy)):
        assert await machine.as_root("user set-role cy --role edit -n default -n kube-public") == 0
    secrets = "/api/v1/namespaces/default/secrets"
    assert [await code(cy, secrets), await code(cy, "/api/v1/pods")] == [200, 403]
    assert await machine.as_root("user set-role cy --role view -n default") == 0
    assert capsys.readouterr().out.endswith("cy has view in default.\n")
    assert [await code(cy), await code(cy, secrets)] == [200, 403]


async def test_a_removal_ends_the_users_that_were_added_except_the_kept_and_the_caller(machine, tmp_path, capsys):
    await machine.add(founder := tmp_path / "founder", "--role cluster-admin -A")
    files = [tmp_path / name for name in ("heir", "job", "friend")]
    for file in files:
        assert await kybern(founder, f"user add {file.name} --role cluster-admin -A --out {file}") == 0
    assert await kybern(files[0], "user remove founder --keep jop -y") == 1
    assert await kybern(files[0], "user remove founder --keep job -y") == 0
    said = capsys.readouterr().out
    assert [f"kubeconfigs for the user {file.name}" in said for file in files] == [False, False, True]
    await until_refused(read_access([files[2]]))
    assert [await code(read_access([file])) for file in files] == [200, 200, 401]
    assert await machine.as_root("user list") == 0
    assert capsys.readouterr().out.count("ended with its maker") == 1
    assert await kybern(files[0], f"user renew friend --out {files[2]} --force") == 0
    assert await code(read_access([files[2]])) == 200


async def test_the_shared_key_ends_on_every_port_and_root_still_gets_in(machine, tmp_path, capsys):
    copy = shutil.copytree(machine.folder, tmp_path / "copy")
    shared, tls = read_access([copy / "admin.kubeconfig"]), Layout(copy, copy).tls("admin", "ca")
    assert await kybern(copy / "admin.kubeconfig", "user remove kubernetes-admin -y") == 1
    assert await kybern(copy / "admin.kubeconfig", "dashboard") == 0
    browser = dataclasses.replace(shared, certificate=b"", token=capsys.readouterr().out.split()[-1])
    assert [await code(browser), await code(machine.at_agent(shared), "/pods")] == [200, 200]
    async with contextlib.AsyncExitStack() as stack:
        client = GrpcClient([machine.master.grpc_address], tls)
        stack.push_async_callback(client.close)
        revision = (await client.list(resources.NAMESPACES)).revision
        async with cut_off(watch(shared)), cut_off(client.watch(resources.NAMESPACES, since=revision)):
            assert await machine.as_root("user remove kubernetes-admin -y") == 0
        with pytest.raises(StatusError, match="revoked"):
            await client.list(resources.PODS)
    assert "warning" not in capsys.readouterr().out
    await until_refused(shared)
    await until_refused(browser)
    await until_refused(machine.at_agent(shared), "/pods")
    root = read_access([machine.root])
    assert [await code(root), await code(machine.at_agent(root), "/pods")] == [200, 200]
    with pytest.raises(StatusError, match="must be a time"):
        await ObjectsClient(root).patch(resources.CONFIG_MAPS, REVOCATIONS, {"data": {"x": "now"}}, "kube-system")


async def test_a_removed_machine_is_refused_and_a_new_one_of_its_name_is_not(machine, tmp_path):
    async def served(tls):
        addresses = (machine.master.grpc_address, machine.node.agent_address)
        return [(await health_checks.health(address, tls)).serves for address in addresses]

    async def until(tls, expected):
        async with asyncio.timeout(60):
            while await served(tls) != expected:  # noqa: ASYNC110
                await asyncio.sleep(0.2)

    old = machine.node_certificate(tmp_path / "old", "n2")
    await until(old, [True, True])
    assert await machine.as_root("user remove --machine m1 -y") == 1
    # The cluster has no such Node, so the name may be mistyped.
    assert await machine.as_root("user remove --machine n2 -y") == 1
    async with open_channel(machine.master.grpc_address, old) as channel:
        stream = nodes_pb2_grpc.NodesStub(channel).Connect()
        await stream.write(nodes_pb2.NodeMessage(heartbeat=nodes_pb2.Heartbeat()))
        await stream.read()
        assert await machine.as_root("user remove --machine n2 --gone -y") == 0
        assert "revoked" in await asyncio.wait_for(stream.details(), 60)
    assert "Traceback" not in (machine.folder / "master.log").read_text()
    new = machine.node_certificate(tmp_path / "new", "n2")
    await until(old, [False, False])
    await until(new, [True, True])


async def test_tokens_and_snapshots_with_a_kubeconfig_whose_first_master_is_down(machine, tmp_path, capsys):
    file = tmp_path / "laptop"
    access = await machine.add(file, "--role cluster-admin -A")
    file.write_text(file.read_text().replace(access.server, f"https://{HOST}:{free_port()}", 1))
    assert await kybern(file, f"store snapshot save {tmp_path}/snapshot") == 0
    assert "its checksum is right" in capsys.readouterr().out
    assert await kybern(file, "token create") == 0
    assert await asyncio.to_thread(run, ["token", "create", "--dir", str(machine.folder)]) == 0
    from_laptop, on_master = (line.split() for line in capsys.readouterr().out.splitlines())
    deleted, kept = from_laptop.pop(-3), on_master.pop(-3)
    assert from_laptop == on_master
    assert await kybern(file, f"token delete {deleted}") == 0
    assert await kybern(file, "token list -o json") == 0
    assert [row["id"] for row in json.loads(capsys.readouterr().out.splitlines()[-1])] == [kept[:6]]
