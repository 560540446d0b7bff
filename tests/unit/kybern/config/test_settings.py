"""Stored settings: how they are typed, checked and laid over a host's file."""

import pytest
from msgspec import inspect

from kybern.bootstrap.cluster_file import parse_settings
from kybern.config import paths, settings
from kybern.config.models import Cluster, MasterConfig, NodeConfig, StoreConfig
from kybern.errors import UserError


def typed(*assignments):
    stored: dict[str, object] = {}
    for assignment in assignments:
        name, _, text = assignment.partition("=")
        path, kind = paths.resolve(name)
        stored = paths.with_value(stored, path, paths.parse_value(kind, text))
    return stored


@pytest.mark.parametrize(
    ("assignment", "stored"),
    [
        ("event_ttl=7200", {"event_ttl": 7200}),
        ("cluster.event-ttl=7200", {"event_ttl": 7200}),
        ("reserved_ports=22, 2222", {"reserved_ports": [22, 2222]}),
        ("reserved_ports=[22]", {"reserved_ports": [22]}),
        ("load_balancer_addresses=", {"load_balancer_addresses": []}),
        ("default_toleration_seconds=null", {"default_toleration_seconds": None}),
        ("volume_backup.schedule=*/5 * * * *", {"volume_backup": {"schedule": "*/5 * * * *"}}),
        ("volume_backup.credentials_secret=007", {"volume_backup": {"credentials_secret": "007"}}),
        ("dns.hosts.git.example.org=2001:db8::7", {"dns": {"hosts": {"git.example.org": ["2001:db8::7"]}}}),
        ("dns.hosts={a.example: [192.0.2.1]}", {"dns": {"hosts": {"a.example": ["192.0.2.1"]}}}),
        ("registries.r.example:5000.ca_secret=ca", {"registries": {"r.example:5000": {"ca_secret": "ca"}}}),
    ],
)
def test_values_as_people_type_them(assignment, stored):
    assert typed(assignment) == stored
    settings.overlay(Cluster(), stored)


def test_an_unknown_name_gets_a_suggestion():
    with pytest.raises(ValueError, match=r"no cluster setting is named dns\.host; did you mean dns\.hosts\?"):
        paths.resolve("dns.host")


def test_unset_removes_what_it_leaves_empty():
    stored = typed("dns.hosts.a=192.0.2.1", "dns.hosts.b=192.0.2.2", "event_ttl=9")
    stored = paths.without(stored, ("dns", "hosts", "a"))
    assert stored == {"dns": {"hosts": {"b": ["192.0.2.2"]}}, "event_ttl": 9}
    assert paths.without(stored, ("dns", "hosts", "b")) == {"event_ttl": 9}


def test_the_file_holds_for_what_is_not_stored():
    base = settings.overlay(Cluster(), typed("volume_backup.keep_last=9", "event_ttl=60"))
    cluster = settings.overlay(base, typed("volume_backup.keep_daily=1"))
    assert (cluster.event_ttl, cluster.volume_backup.keep_last, cluster.volume_backup.keep_daily) == (60, 9, 1)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("pod_cidr: 10.8.0.0/16", "pod_cidr cannot be changed"),
        ("domain: other.local", "domain cannot be changed"),
        ("event_ttl: -1", "event_ttl: Expected `float` > 0"),
        ("event_tl: 1", "unknown field `event_tl`"),
        ("event_ttl: 1\nevent_ttl: 2", "set twice"),
        ("- event_ttl", "must be a mapping"),
        ("a: &a [1]\nb: *a", "line 2: aliases are not allowed"),
        pytest.param("#" * (settings.MAX_BYTES + 1), "at most 128 KiB", id="too-long"),
        pytest.param("[" * 600, "nested", id="too-deep"),
        ("load_balancer_addresses: [10.96.3.0/28]", "overlap"),
        ("pod_transport: cni", "to or from cni"),
        ("node_grace_period: 1\nnode_lease_interval: 0.2", "at least 3 seconds"),
        ("leader_lease: 0.5", "at least 3 seconds"),
        ("leader_lease: 3600", "leader_lease must be at most 300 seconds"),
        ("node_lease_interval: 0.2", "node_lease_interval must be at least 0.5 seconds"),
        ("node_lease_interval: 7.9", "at least twice node_lease_interval 7.9"),
        ("node_grace_period: 1000000", "at most 86,400 seconds"),
        ("event_ttl: 100000000", "events fill the store"),
        ("event_ttl: .nan", "event_ttl: Expected"),
        ("default_toleration_seconds: 99999999999999999999", "default_toleration_seconds: Expected `int` <="),
        ("vxlan_port: 51820", "vxlan_port: 51820 is the port of wireguard_port"),
        ("wireguard_port: 6444", "port of Kybern's daemons"),
        ("vxlan_port: 68", "port of DHCP"),
        ("volumes_dir: /", "volumes_dir must be a directory below /"),
        ("volumes_dir: /srv/../proc", "without `..`"),
        ("volumes_dir: //var/lib/kybern/node/pods", "must not be in /var/lib/kybern/node"),
        ("volume_backup: {destination: /var/lib/kybern/store/x}", "destination must not be in /var/lib/kybern/store"),
        ("load_balancer_addresses: [127.0.0.1-127.0.0.9]", "overlaps 127.0.0.0/8"),
        ("load_balancer_addresses: [192.0.0.0/2]", "overlaps 224.0.0.0/4"),
        ("dns: {hosts: {web.default.svc.cluster.local: [192.0.2.1]}}", "the cluster's own"),
        ("dns: {hosts: {a.example: [b.example]}}", r"dns\.hosts\.a\.example: 'b\.example' does not appear"),
        ("dns: {hosts: {a.example: [192.0.2.1], A.example.: [192.0.2.2]}}", "given twice"),
        ("dns: {stub_domains: {'*.example': [192.0.2.1]}}", "not a DNS name"),
        ("dns: {stub_domains: {example: [10.96.0.10]}}", "the cluster DNS itself"),
        ("dns: {stub_domains: {example: []}}", "1 to 16 addresses"),
    ],
)
def test_refusals_name_the_field_and_the_rule(text, message):
    with pytest.raises(ValueError, match=message):
        settings.check_change(Cluster(), Cluster(), settings.overlay(Cluster(), settings.parse(text)))


def test_the_grace_period_stays_above_the_interval_that_nodes_still_use():
    slow = Cluster(node_lease_interval=10, node_grace_period=40)
    with pytest.raises(ValueError, match="at least twice 10"):
        settings.check_change(slow, slow, Cluster())


def numbers(kind, path=""):
    """Every number of a type, with the path to it."""
    if isinstance(kind, inspect.IntType | inspect.FloatType):
        yield path, kind
    for field in getattr(kind, "fields", ()):
        yield from numbers(field.type, f"{path}.{field.name}")
    for inner in (*getattr(kind, "types", ()), *(getattr(kind, n, None) for n in ("type", "item_type", "value_type"))):
        if inner is not None:
            yield from numbers(inner, path)


@pytest.mark.parametrize("model", [MasterConfig, NodeConfig, StoreConfig])
def test_every_number_has_both_bounds(model):
    kinds = dict(numbers(inspect.type_info(model)))
    assert len(kinds) > 10
    assert [path for path, k in kinds.items() if (k.ge, k.gt) == (None, None) or (k.le, k.lt) == (None, None)] == []


def test_a_number_that_an_earlier_version_stored_counts_as_the_nearest_bound():
    stored = {"default_toleration_seconds": 10**20, "node_lease_interval": 0.001, "vxlan_port": 4790}
    cluster = settings.overlay(Cluster(), settings.known(stored))
    assert (cluster.default_toleration_seconds, cluster.node_lease_interval) == (2**63 - 1, 0.1)
    assert cluster.vxlan_port == 4790


def test_values_that_a_cluster_has_do_not_block_other_changes():
    old = Cluster(leader_lease=900, vxlan_port=53, volumes_dir="/", node_lease_interval=7)
    settings.check_change(old, old, settings.overlay(old, {"event_ttl": 60}))


@pytest.mark.parametrize(
    ("pair", "advice"),
    [
        ("image_ttl=1h", "write 3600 for 1h"),
        ("alerts.delay=a week", "times are in seconds"),
        ("leftover_days=90d", "leftover_days.*a whole number, without a unit"),
    ],
)
def test_a_time_with_a_unit_is_refused_with_the_unit_that_it_needs(pair, advice):
    with pytest.raises(UserError, match=advice):
        parse_settings([pair])
