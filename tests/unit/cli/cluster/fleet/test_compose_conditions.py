"""The upgrade's dry run names what the isolation of Compose projects and the end of their node ports would close."""

import base64

import pytest

from cli.cluster.fleet.upgrades.compose_conditions import PATHS, met_by
from cli.cluster.host.calls import Lists
from kybern.api.records.compose.docker_network import SERVICE
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT

SHARED = {"shared-network.kybern.io/back": "true"}
LINE = "names db.shop: `kubectl label namespace blog reaches.kybern.io/shop=true`"


def item(kind, name, namespace="", labels=None, annotations=None, **parts):
    metadata = {"name": name, "namespace": namespace, "labels": labels or {}, "annotations": annotations or {}}
    return {"kind": kind, "metadata": metadata, **parts}


def workload(name, namespace, project="", labels=None, annotations=None, pod=None, **container):
    own = {LABEL_COMPOSE_PROJECT: project} if project else {}
    metadata = {"labels": own | {SERVICE: name} | (labels or {}), "annotations": annotations or {}}
    template = {"metadata": metadata, "spec": {"containers": [container], **(pod or {})}}
    return item("Deployment", name, namespace, own, spec={"template": template})


def naming(text, namespace="blog", **more):
    return workload("app", namespace, env=[{"name": "A", "value": text}], **more)


def met(condition, *others, db=None, blog=None):
    own = {LABEL_COMPOSE_PROJECT: "shop"}
    published = {"selector": {SERVICE: "db"}, "type": "LoadBalancer", "ports": [{"port": 8001, "nodePort": 30001}]}
    objects = [
        item("Namespace", "shop"),
        item("Namespace", "blog", labels=blog),
        db or workload("db", "shop", "shop"),
        item("Service", "db", "shop", own, spec={"selector": {SERVICE: "db"}, "clusterIP": "None"}),
        item("Service", "db-stable-ip", "shop", own, spec={"selector": {SERVICE: "db"}, "clusterIP": "10.96.0.7"}),
        item("Service", "db-published", "shop", own, spec=published),
        *others,
    ]
    lists = Lists({path: [each for each in objects if each["kind"] == kind] for kind, path in PATHS.items()})
    return "".join(met_by(lists)[condition])


def users(*others, **more):
    return met("compose-outside-users", *others, **more)


@pytest.mark.parametrize("text", ["db.shop", "redis://db.shop:6379/0", "a,DB.shop.svc.cluster.local.", "u@db.shop.svc"])
def test_a_workload_that_names_a_service_is_listed_with_the_line_that_admits_it(text):
    assert users(naming(text)) == f"deployment/app in blog {LINE}"


@pytest.mark.parametrize("text", ["db", "db.shop.example.org", "mydb.shop", "db.shopping"])
def test_other_names_are_not_listed(text):
    assert users(naming(text)) == ""


def test_a_name_is_found_in_a_secret_and_the_secret_is_not_printed():
    secret = item("Secret", "env", "blog", data={"URL": base64.b64encode(b"pg://u:hunter2@db.shop/x").decode()})
    assert users(secret) == ""
    assert users(secret, workload("app", "blog", envFrom=[{"secretRef": {"name": "env"}}])) == (
        f"deployment/app in blog {LINE}"
    )


def test_addresses_logins_aliases_and_neighbours_in_the_namespace_are_listed():
    assert "names 10.96.0.7" in users(workload("app", "blog", args=["--db=10.96.0.7:5432"]))
    login = {"nginx.ingress.kubernetes.io/auth-url": "http://db.shop.svc:9091/verify"}
    assert users(item("Ingress", "a", "blog", annotations=login, spec={})) == f"ingress/a in blog {LINE}"
    assert users(item("Service", "a", "blog", spec={"externalName": "db.shop.svc"})) == f"service/a in blog {LINE}"
    assert "label namespace shop reaches.kybern.io/shop=true" in users(naming("db:5432", "shop"))


def test_who_keeps_access_or_has_none_is_not_listed():
    assert users(naming("db", "shop", project="shop")) == ""
    assert users(naming("db.shop"), blog={"reaches.kybern.io/shop": "true"}) == ""
    assert users(naming("db.shop", pod={"hostNetwork": True})) == ""
    policy = item("NetworkPolicy", "own", "shop", spec={"podSelector": {}, "policyTypes": ["Ingress"]})
    assert users(naming("db.shop"), policy) == ""
    shared = workload("db", "shop", "shop", SHARED)
    assert users(naming("db.shop", labels=SHARED), db=shared, blog=SHARED) == ""
    assert LINE in users(naming("db.shop", labels=SHARED), db=shared)
    assert LINE in users(naming("db.shop"), db=shared, blog=SHARED)


def test_scrapers_and_other_ingress_controllers_are_listed():
    classes = [item("IngressClass", "nginx", spec={"controller": "k8s.io/ingress-nginx"})]
    classes.append(item("IngressClass", "kybern", spec={"controller": "kybern.io/ingress"}))
    sites = [item("Ingress", name, "shop", spec={"ingressClassName": name}) for name in ("nginx", "kybern")]
    scraped = workload("db", "shop", "shop", annotations={"prometheus.io/scrape": "true"})
    assert met("compose-unnamed-users", *classes, *sites, db=scraped) == (
        "deployment/db in shop is scraped; ingress/nginx in shop has the class nginx"
    )


def test_the_node_ports_that_go_are_listed():
    by_hand = item("Service", "own", "shop", spec={"type": "LoadBalancer", "ports": [{"port": 1, "nodePort": 30002}]})
    assert met("compose-node-ports", by_hand) == "30001 of service/db-published in shop"


def test_a_condition_whose_objects_cannot_be_read_is_unknown():
    assert met_by(Lists({PATHS["Service"]: []})) == {"compose-node-ports": []}
