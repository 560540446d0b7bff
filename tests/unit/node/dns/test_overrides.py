"""Host entries and stub domains."""

import dnslib

from kybern.config.live import LiveSettings
from kybern.config.models import Cluster, ClusterDns
from node.dns.overrides import OverridingResolver
from tests.unit.node.dns.responding import FakeForwarder

DNS = ClusterDns(
    stub_domains={"Corp.example.": ["192.0.2.53"], "lab.corp.example": ["192.0.2.54"]},
    hosts={"git.corp.example": ["192.0.2.7", "2001:db8::7"], "v4.example": ["192.0.2.8"]},
)


async def test_host_entries_then_the_longest_stub_domain_then_the_default():
    live, default = LiveSettings(Cluster(dns=DNS)), FakeForwarder()
    stubs = {"192.0.2.53": FakeForwarder(), "192.0.2.54": FakeForwarder()}
    resolver = OverridingResolver(live, default, lambda servers: stubs[servers[0]])

    async def ask(name, kind="A"):
        reply = dnslib.DNSRecord.parse(
            await resolver.ask(bytes(dnslib.DNSRecord.question(name, kind).pack()), tcp=False) or b""
        )
        return reply.header.rcode, [str(record.rdata) for record in reply.rr]

    assert await ask("GIT.corp.example") == (0, ["192.0.2.7"])
    assert await ask("git.corp.example", "AAAA") == (0, ["2001:db8::7"])
    assert await ask("v4.example", "AAAA") == (0, [])
    for name in ("corp.example", "a.lab.corp.example", "notcorp.example"):
        await ask(name)
    assert stubs["192.0.2.53"].asked == ["corp.example."]
    assert stubs["192.0.2.54"].asked == ["a.lab.corp.example."]
    assert default.asked == ["notcorp.example."]

    live.set(Cluster())
    assert not resolver.stubs
    await ask("git.corp.example")
    assert default.asked[-1] == "git.corp.example."
