"""Which master has the virtual address, on virtual time; and where the address appears."""

import asyncio
from ipaddress import IPv4Address, IPv4Interface

import pytest
import yaml

from cli.main import run
from kybern.api import errors
from kybern.bootstrap import membership
from kybern.bootstrap.cluster_file import Layout
from kybern.client.fake import FakeClient
from kybern.clock import LoopClock, run_virtual
from kybern.pki import utc_now
from master.virtual_address.election import Election
from master.virtual_address.keeper import is_certified
from node.network.virtual_address import LIFETIME, HostAddress, RefusedError, choose_interface

ADDRESS = "192.0.2.100"


class Master:
    """An election with a client that can be cut off, and a helper whose address expires as the kernel's does."""

    def __init__(self, name, client, clock):
        self.state, self.expires = "serving", 0.0
        self.problems: list[str] = []
        self._client, self._clock = client, clock
        self.election = Election(
            ADDRESS, name, self, clock, ready=lambda: self.state != "not ready", report=self.problems.append
        )

    def __getattr__(self, method):
        async def call(*arguments):
            if self.state in ("cut off", "hung"):
                await asyncio.sleep(10)
                raise errors.unavailable("no quorum")
            return await getattr(self._client, method)(*arguments)

        return call

    async def ask(self, line):
        if self.state == "hung":
            await asyncio.Event().wait()
        if self.state == "refused" and line != "release":
            return "no interface"
        if line.startswith("hold"):
            self.expires = self._clock.monotonic() + LIFETIME
        elif line == "release":
            self.expires = 0.0
        return "ok"

    @property
    def holds(self):
        return self._clock.monotonic() < self.expires


@pytest.mark.parametrize("phase", [0.0, 0.2, 0.4])
@pytest.mark.parametrize(("fault", "within"), [("cut off", 5), ("hung", 5), ("not ready", 2), ("refused", 7)])
def test_the_address_moves_and_is_never_on_two_masters(fault, within, phase):
    async def scenario():
        clock = LoopClock()
        client = FakeClient(clock)
        masters = [Master(name, client, clock) for name in ("m1", "m2", "m3")]

        async def holders(seconds):
            seen = []
            for _ in range(int(seconds * 20)):
                await asyncio.sleep(0.05)
                seen.append([master for master in masters if master.holds])
            assert max(map(len, seen)) == 1
            return seen

        async with asyncio.TaskGroup() as group:
            tasks = []
            for master in masters:
                tasks.append(group.create_task(master.election.run(master)))
                await asyncio.sleep(0.15)
            assert all(seen == masters[:1] for seen in await holders(10 + phase))
            masters[0].state = fault
            assert (await holders(within))[-1] in (masters[1:2], masters[2:])
            assert masters[0].problems == (["no interface"] if fault == "refused" else [])
            for task in tasks:
                task.cancel()
        assert not any(master.holds for master in masters)

    run_virtual(scenario())


@pytest.mark.parametrize(
    ("address", "refusal"),
    [("192.0.2.1", "this host itself"), ("192.0.3.1", "no interface"), ("192.0.2.255", "the last address")],
)
def test_only_a_free_address_of_a_local_network_is_taken(address, refusal):
    present = [HostAddress(2, IPv4Interface("192.0.2.1/24")), HostAddress(2, IPv4Interface(ADDRESS), ours=True)]
    assert choose_interface(IPv4Address(ADDRESS), present) == 2
    with pytest.raises(RefusedError, match=refusal):
        choose_interface(IPv4Address(address), present)


def init(folder, *options):
    return run(["init", "--name", "m1", "--address", "192.0.2.1", "--dir", str(folder), *options])


def servers(folder):
    return [
        entry["cluster"]["server"] for entry in yaml.safe_load((folder / "admin.kubeconfig").read_text())["clusters"]
    ]


def test_init_puts_the_address_into_the_kubeconfig_and_the_certificates_of_all_masters(tmp_path, capsys):
    assert init(tmp_path / "m1", "--virtual-address", "192.0.2.1") == 1
    assert init(tmp_path / "m1", "--virtual-address", "10.96.0.7") == 1
    assert "--virtual-address 10.96.0.7 lies in the range" in capsys.readouterr().err
    assert init(tmp_path / "m1", "--virtual-address", ADDRESS) == 0
    (tmp_path / "b").write_bytes(membership.master_bundle(tmp_path / "m1", "m2", utc_now(), address="192.0.2.2"))
    membership.join_master(tmp_path / "b", Layout(tmp_path / "m2", tmp_path))
    assert all(is_certified(tmp_path / name / "pki/master.crt", ADDRESS) for name in ("m1", "m2"))
    assert servers(tmp_path / "m1")[0] == f"https://{ADDRESS}:6443"
    node = ["certs", "node", "n1", "--address", ADDRESS, "--out", str(tmp_path / "n"), "--dir", str(tmp_path / "m1")]
    assert run(node) == 1


def test_a_later_address_joins_an_endpoint_of_the_users_own_and_goes_without_a_trace(tmp_path):
    init(tmp_path, "--endpoint", "https://api.example.org:6443")
    before = [(tmp_path / name).read_text() for name in ("cluster.yaml", "admin.kubeconfig")]
    membership.record_virtual_address(tmp_path, ADDRESS)
    assert servers(tmp_path)[::2] == ["https://api.example.org:6443", f"https://{ADDRESS}:6443"]
    membership.record_virtual_address(tmp_path, "")
    assert [(tmp_path / name).read_text() for name in ("cluster.yaml", "admin.kubeconfig")] == before
