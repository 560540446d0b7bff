"""Who gains access to a workload when the objects of its namespace change."""

from base64 import b64encode

import pytest

from cli.data.backups.restoring import side_effects
from cli.shared.reachability.gains import find_gains
from kybern.backups.cluster_state import Stored

NGINX = "nginx.ingress.kubernetes.io/"
PASSWORD = {f"{NGINX}auth-type": "basic", f"{NGINX}auth-secret": "users"}
OFFICE = {f"{NGINX}whitelist-source-range": "192.0.2.0/24"}


def document(kind, name, spec, annotations=None):
    return {"kind": kind, "metadata": {"name": name, "annotations": annotations or {}}, "spec": spec}


def workload(name="web", claim="", **pod):
    mounts = [{"name": "data", "mountPath": "/data"}] if claim else []
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}] if claim else []
    spec = {"containers": [{"name": name, "volumeMounts": mounts}], "volumes": volumes, **pod}
    return document("Deployment", name, {"template": {"metadata": {"labels": {"app": name}}, "spec": spec}})


def site(host="shop.test", path="/", annotations=None):
    entry = {"path": path, "pathType": "Prefix", "backend": {"service": {"name": "web", "port": {"number": 80}}}}
    return document("Ingress", host + path, {"rules": [{"host": host, "http": {"paths": [entry]}}]}, annotations)


def port(number, target, app="web", **spec):
    ports = [{"port": number, "targetPort": target}]
    return document("Service", f"p{number}", {"type": "LoadBalancer", "selector": {"app": app}, "ports": ports, **spec})


def users(*names):
    lines = "\n".join(f"{name}:hash" for name in names)
    return {"kind": "Secret", "metadata": {"name": "users"}, "data": {"auth": b64encode(lines.encode()).decode()}}


def admitting(peer):
    return document("NetworkPolicy", "more", {"podSelector": {}, "ingress": [{"from": [peer]}]})


WEB = [workload(), document("Service", "web", {"selector": {"app": "web"}, "ports": [{"port": 80}]})]
LOCKED, ADMIN = site(annotations=PASSWORD), site(path="/admin", annotations=PASSWORD)
ISOLATION = document("NetworkPolicy", "own", {"podSelector": {}, "ingress": [{"from": [{"podSelector": {}}]}]})
FOR_OFFICE = port(8000, 80, loadBalancerSourceRanges=["192.0.2.0/24"])
WIDER = {f"{NGINX}whitelist-source-range": "192.0.2.0/23"}
STRIPPED = {f"{NGINX}rewrite-target": "/$1"}
FURTHER = ", who include new users, passwords or addresses"
NO_PASSWORD = ", without its password or login"


@pytest.mark.parametrize(
    ("before", "after", "gain"),
    [
        ([], [site()], "open to everybody at shop.test"),
        ([], [LOCKED], "open to those who pass its password or login at shop.test"),
        ([LOCKED], [site()], f"open to everybody at shop.test{NO_PASSWORD}"),
        ([LOCKED], [LOCKED, site("www.shop.test")], f"open to everybody at www.shop.test{NO_PASSWORD}"),
        ([site(), ADMIN], [site()], f"open to everybody at shop.test{NO_PASSWORD}"),
        ([site(annotations=OFFICE)], [site()], "open to everybody at shop.test, without its list of addresses"),
        ([site(), ADMIN], [site(), ADMIN, port(8000, 80)], f"open to everybody on port 8000{NO_PASSWORD}"),
        ([LOCKED], [port(8000, 3000)], f"open to everybody on port 8000{NO_PASSWORD}"),
        ([LOCKED], [LOCKED, port(2222, 22)], "open to everybody on port 2222"),
        ([FOR_OFFICE], [port(8000, 80)], "open to everybody on port 8000, without its list of addresses"),
        ([LOCKED, site("www.test")], [site(), site("www.test")], f"open to everybody at shop.test{NO_PASSWORD}"),
        ([LOCKED, site("www.test")], [site("new.test")], f"open to everybody at new.test{NO_PASSWORD}"),
        ([LOCKED, site("*.test")], [site("*.test")], f"open to everybody at *.test{NO_PASSWORD}"),
        (
            [site(), ADMIN],
            [site(), ADMIN, site(path="/api", annotations=STRIPPED)],
            f"open to everybody at shop.test/api{NO_PASSWORD}",
        ),
        (
            [LOCKED, users("ada")],
            [LOCKED, users("ada", "bob")],
            f"open to those who pass its password or login at shop.test{FURTHER}",
        ),
        (
            [site(annotations=OFFICE)],
            [site(annotations=WIDER)],
            f"open to those who pass its list of addresses at shop.test{FURTHER}",
        ),
        ([ISOLATION], [], "open to the pods of other namespaces"),
        ([ISOLATION], [ISOLATION, admitting({"namespaceSelector": {}})], "open to the pods of other namespaces"),
        ([ISOLATION], [admitting({"ipBlock": {"cidr": "0.0.0.0/0"}})], "open to the pods of other namespaces"),
    ],
)
def test_a_way_in_that_admits_more_clients_is_a_gain(before, after, gain):
    assert [str(each) for each in find_gains([*WEB, *before], [*WEB, *after])] == [gain]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ([site()], [site(), site("www.shop.test")]),
        ([site()], [LOCKED]),
        ([LOCKED, users("ada", "bob")], [LOCKED, users("ada")]),
        ([site(annotations=WIDER)], [site(annotations=OFFICE)]),
        ([LOCKED, site("www.test")], [LOCKED, site("new.test")]),
        ([site()], [port(8000, 80)]),
        ([port(8000, 80)], [port(9000, 80)]),
        ([port(8000, 80)], [FOR_OFFICE]),
        ([LOCKED, port(2222, 22)], [port(2222, 22)]),
        ([], [ISOLATION, workload("new"), port(5432, 5432, "new")]),
    ],
)
def test_another_way_for_the_same_clients_is_no_gain(before, after):
    assert find_gains([*WEB, *before], [*WEB, *after]) == []


@pytest.mark.parametrize(("claim", "renamed"), [("rows", {}), ("", {"db": "postgres"})])
def test_a_workload_is_known_by_its_claim_or_its_earlier_name(claim, renamed):
    (gain,) = find_gains([workload("db", claim)], [workload("postgres", claim), port(5432, 5432, "postgres")], renamed)
    assert gain.way.workload == "postgres"
    assert str(gain) == "open to everybody on port 5432"


def harms(saved, live):
    stored = [Stored(f"/registry/{each['kind']}/shop/{each['metadata']['name']}".encode(), each) for each in saved]
    missing = [each for each in stored if each.document not in live]
    return {each.stored.document["metadata"]["name"]: each.harm for each in side_effects.find(stored, missing, live)}


def test_a_restore_withholds_only_what_would_open_a_running_workload():
    saved = [*WEB, site("old.test"), ISOLATION, workload("lost"), port(81, 81, "lost")]
    assert harms(saved, [*WEB, LOCKED]) == {"old.test/": f"web would be open to everybody at old.test{NO_PASSWORD}"}
    assert harms(saved, []) == {}


def test_a_restore_withholds_a_second_writer_unless_both_were_saved():
    claim, old, new = document("PersistentVolumeClaim", "rows", {}), workload("db", "rows"), workload("pg", "rows")
    assert list(harms([claim, old], [claim, new])) == ["db"]
    assert harms([claim, old, new], [claim, new]) == {}


def test_a_job_that_has_ended_is_no_second_writer():
    claim, status = (
        document("PersistentVolumeClaim", "rows", {}),
        {"conditions": [{"type": "Failed", "status": "True"}]},
    )
    job = {**workload("repair", "rows"), "kind": "Job"}
    assert list(harms([claim, workload("db", "rows")], [claim, job])) == ["db"]
    assert harms([claim, workload("db", "rows")], [claim, {**job, "status": status}]) == {}


def test_a_restore_withholds_the_old_port_of_a_lost_workload_whose_site_has_a_password():
    assert list(harms([*WEB, port(8000, 80)], [WEB[1], LOCKED])) == ["p8000"]


def test_a_restore_withholds_the_site_of_a_workload_that_still_has_its_service():
    assert list(harms([*WEB, site()], [WEB[1]])) == ["shop.test/"]


def test_a_restore_brings_back_the_site_of_a_workload_that_was_lost_with_its_service():
    assert harms([*WEB, site()], []) == {}


@pytest.mark.parametrize(("image", "gains"), [("tool:2", 1), ("blog:1", 0)])
def test_a_new_site_has_the_restrictions_of_a_removed_one_as_rivals_only_with_its_program(image, gains):
    def served(name, image, ingress):
        containers = [{"name": name, "image": image}]
        return [
            workload(name, containers=containers),
            document("Service", "web", {**WEB[1]["spec"], "selector": {"app": name}}),
            ingress,
        ]

    assert len(find_gains(served("old", "tool:1", LOCKED), served("new", image, site("blog.test")))) == gains
