"""How objects become applications, addresses and the states of backups."""

from collections import defaultdict
from datetime import UTC, datetime

import msgspec
import pytest

from kybern.api.kinds.core.volumes import PROVISIONED_BY, PROVISIONER, VOLUME_IDENTITY
from kybern.api.records.backups.volume_backups import LAST_BACKUP, SCHEDULE, LastBackup
from kybern.api.records.record_json import encode
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.config.models import VolumeBackup
from master.explain.cluster_state import AnyObject
from master.rest.summaries import addresses, applications, volumes
from master.rest.summaries.workloads import Workload

NOW = datetime(2030, 1, 1, tzinfo=UTC)
SAVED = {LAST_BACKUP: encode(LastBackup(NOW, succeeded=NOW, destination="/mnt/a"))}
OURS = {PROVISIONED_BY: PROVISIONER, VOLUME_IDENTITY: "1"}


def make(kind, name, spec, view=AnyObject, **metadata):
    metadata = {"name": name, "namespace": "shop", "uid": f"{kind}/{name}", **metadata}
    return msgspec.convert({"kind": kind, "metadata": metadata, "spec": spec}, view)


def workload(name, pod=None, **metadata):
    template = {"metadata": {"labels": {"app": name}}, "spec": pod or {"containers": [{"image": f"r.test/{name}:1"}]}}
    spec = {"template": template, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}
    return make("StatefulSet", name, spec, Workload, **metadata)


def ingress(host, path="/", **spec):
    paths = [{"path": path, "backend": {"service": {"name": "web"}}}]
    return make("Ingress", "site", {"rules": [{"host": host, "http": {"paths": paths}}], **spec})


def volume(of_claim, of_volume=OURS, destination="/mnt/a", **options):
    spec = {"volumeName": "v", "resources": {"requests": {"storage": "1Gi"}}}
    claim = make("PersistentVolumeClaim", "data-db-0", spec, annotations=of_claim)
    stored = [] if of_volume is None else [make("PersistentVolume", "v", {}, annotations=of_volume)]
    settings = VolumeBackup(destination=destination)
    return next(volumes.of_claims([claim], stored, [workload("db")], {}, settings, NOW, **options))


def test_workloads_are_grouped_by_project_and_release_within_a_namespace():
    project = {"labels": {LABEL_COMPOSE_PROJECT: "wiki"}}
    release = {"annotations": {"meta.helm.sh/release-name": "wiki"}}
    workloads = [workload("cache", **project), workload("web", **project), workload("chart", **release), workload("db")]
    workloads.append(workload("web", namespace="other", uid="other", **project))
    services = [make("Service", "web", {"selector": {"app": "web"}})]
    sites = applications.sites_of(defaultdict(list, Ingress=[ingress("a.test")]), (), "")
    listed = applications.applications_of(workloads, services, sites, [volume(SAVED), volume({})])
    assert [(a.namespace, a.kind, a.version, len(a.addresses), a.backup and a.backup.state) for a in listed] == [
        ("other", "Compose", "web:1", 0, None),
        ("shop", "StatefulSet", "db:1", 0, "Missing"),
        ("shop", "Compose", "web:1", 1, None),
        ("shop", "Helm", "chart:1", 0, None),
    ]


@pytest.mark.parametrize(
    ("subject", "url"),
    [
        (ingress("a.test", "/wiki/"), "http://a.test/wiki"),
        (ingress("a.test", "/api(/|$)"), "http://a.test"),
        (ingress("a.test", "/a" * 1000), "http://a.test"),
        (ingress("certified.test"), "https://certified.test"),
        (ingress("a.b.test", tls=[{"hosts": ["*.b.test"]}]), "https://a.b.test"),
        (ingress("*.a.test"), ""),
        (ingress("javascript:alert(1)"), ""),
    ],
)
def test_the_link_of_an_ingress(subject, url):
    assert [address.url for _, address in addresses.of_ingress(subject, {"certified.test"})] == [url]


def test_the_link_of_a_route_and_none_for_a_malformed_route():
    gateway = make("Gateway", "door", {"listeners": [{"protocol": "HTTPS", "hostname": "a.test"}]})
    spec = {"parentRefs": [{"name": "door"}], "rules": [{"backendRefs": [{"name": "web"}]}]}
    ((service, address),) = addresses.of_route(make("HTTPRoute", "r", spec), {gateway.key: gateway}, ())
    assert (service, address.url) == ("web", "https://a.test")
    assert not list(addresses.of_route(make("HTTPRoute", "r", {"rules": [{"backendRefs": 7}]}), {}, ()))


def test_only_ports_that_may_speak_http_are_links():
    ports = [{"port": 8080}, {"port": 443}, {"port": 1, "targetPort": 5432}, {"port": 2, "protocol": "UDP"}]
    listed = addresses.of_service(make("Service", "web", {"externalIPs": ["2001:db8::1"], "ports": ports}), "")
    assert [address.url for address in listed] == ["http://[2001:db8::1]:8080", "https://[2001:db8::1]", "", ""]


@pytest.mark.parametrize(
    ("arguments", "state", "possible"),
    [
        ((SAVED,), "Saved", True),
        ((SAVED, None), "Saved", True),
        (({}, None), "Missing", True),
        ((SAVED, OURS, "/mnt/other"), "Missing", True),
        ((SAVED, OURS, ""), "Missing", False),
        (({SCHEDULE: "never"},), "Missing", True),
        (({}, {}), "Missing", False),
        (({SCHEDULE: "never"}, {}), "Missing", False),
        (({}, {PROVISIONED_BY: PROVISIONER}), "Empty", False),
        (({LAST_BACKUP: encode(LastBackup(NOW, "the disk is full"))},), "Failed", True),
    ],
)
def test_the_backup_state_of_a_claim(arguments, state, possible):
    backup = volume(*arguments).backup
    assert (backup.state, backup.possible) == (state, possible)


def test_a_drill_offers_no_backup():
    assert not volume(SAVED, is_drill=True).backup.possible


def test_a_writable_folder_of_a_node_is_in_no_backup():
    paths = ("/srv/photos", "/etc/fonts", "/run/lock")
    mounts = [{"name": path, "readOnly": path == "/etc/fonts"} for path in paths]
    pod = {"containers": [{"volumeMounts": mounts}], "volumes": [{"name": p, "hostPath": {"path": p}} for p in paths]}
    assert [(v.name, v.backup.state) for v in volumes.of_folders([workload("web", pod)])] == [(paths[0], "Missing")]


def test_a_long_release_name_is_not_repeated_for_each_volume():
    mounts = [{"name": f"v{number}"} for number in range(100)]
    folders = [mount | {"hostPath": {"path": f"/srv/{mount['name']}"}} for mount in mounts]
    pod = {"containers": [{"volumeMounts": mounts}], "volumes": folders}
    subject = workload("web", pod, annotations={"meta.helm.sh/release-name": "a" * 100_000})
    size = len(msgspec.json.encode(list(volumes.of_folders([subject]))))
    assert size < 100_000


def test_the_sites_of_a_route_do_not_grow_with_hosts_times_services():
    rules = [{"backendRefs": [{"name": f"s{rule}-{number}"} for number in range(16)]} for rule in range(16)]
    route = make("HTTPRoute", "r", {"hostnames": [f"h{number}.test" for number in range(16)], "rules": rules})
    services, hosts = zip(*addresses.of_route(route, {}, ()), strict=True)
    assert (len(set(services)), len(set(hosts))) == (256, 16)
    assert len(services) <= 2 * (256 + 16)


@pytest.mark.parametrize(
    ("replicas", "stopped"), [((0, 0), True), ((0, 1), False), ((0, None), True), ((None,), False)]
)
def test_an_application_is_stopped_if_all_that_can_be_scaled_is_scaled_to_0(replicas, stopped):
    project = {"labels": {LABEL_COMPOSE_PROJECT: "wiki"}}
    workloads = [
        make("Job", "w", {}, Workload, **project)
        if n is None
        else make("Deployment", "w", {"replicas": n}, Workload, **project)
        for n in replicas
    ]
    assert [each.stopped for each in applications.applications_of(workloads, [], [], [])] == [stopped]
