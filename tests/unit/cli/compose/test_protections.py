"""Which new route takes over what was added to an Ingress by hand."""

import pytest

from cli.compose.cluster.objects import name_of
from cli.compose.cluster.state import State
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.https.routes import Access, Login, Route, documents
from cli.compose.notes import Weight
from cli.compose.ownership import field_manager
from cli.compose.plan.guards import protections
from kybern.api.records.ingress.ingress_annotations import NGINX, auth_host, auth_secret, options_of
from kybern.api.records.ingress.ingress_order import is_guarded

ALLOWED = f"{NGINX}allowlist-source-range"


def ingress(word):
    """Build an Ingress from SERVICE@HOST/PATH. A suffix `!N` adds by hand an allowlist with only 192.0.2.N."""
    route, _, number = word.partition("!")
    service, _, url = route.partition("@")
    host, _, path = url.partition("/")
    (document,) = documents(Route(service, "", host, 80, f"/{path}"), "shop")
    metadata = document["metadata"]
    fields = {"f:metadata": {"f:annotations": {f"f:{key}": dict[str, str]() for key in metadata["annotations"]}}}
    manager = {"manager": field_manager("shop"), "operation": "Apply", "fieldsV1": fields}
    metadata |= {"namespace": "shop", "managedFields": [manager]}
    metadata["annotations"] |= {ALLOWED: f"192.0.2.{number}"} if number else {"example.org/note": "open"}
    return document


def planned(before, after):
    owned = {name_of(each): each for each in before}
    removed = owned.keys() - set(map(name_of, after))
    project = ConvertedProject("shop", "shop", after, [], ())
    return protections.plan(project, State("shop", owned, {}), removed, {"old": "new"})


@pytest.mark.parametrize(
    ("before", "after", "stops"),
    [
        ("web@a!1", "web@b!1", False),
        ("old@a!1", "new@b!1", False),
        ("web@a/x!1", "web@a/y!1", False),
        ("web@a web@a/admin!1", "web@b web@b/admin!1", False),
        ("web@a api@a/api!1", "web@b api@b/api!1", False),
        ("web@a!1", "web@a api@a/api!1 blog@b", False),
        ("web@a!1 web@b", "web@c!1 web@b", False),
        ("web@a!1 web@b", "web@a web@b web@a/x!1 web@c", False),
        ("web@a!1 web@b!2", "web@a web@b web@c!1", False),
        ("web@a/admin!1 web@b", "web@a/admin web@a/admin/x!1", False),
        ("web@a/admin!1", "web@a/admin web@a", False),
        ("web@a!1 web@b!1", "web@b", False),
        ("web@a", "", False),
        ("web@a!1", "", True),
        ("web@a!1", "api@b", True),
        ("web@a!1 web@b", "web@c web@d", True),
        ("web@a!1 web@b!2", "web@c web@d", True),
        ("web@a web@a/admin!1 web@a/other!1", "web@a web@a/other", True),
    ],
)
def test_a_restriction_follows_its_route_or_stops_the_apply(before, after, stops):
    inherited, notes = planned(map(ingress, before.split()), [ingress(word.split("!")[0]) for word in after.split()])
    expected = {name_of(ingress(word)): {ALLOWED: f"192.0.2.{word[-1]}"} for word in after.split() if "!" in word}
    assert {name: each.annotations for name, each in inherited.items()} == expected
    assert any(note.weight is Weight.BLOCKS for note in notes) == stops


def test_the_files_own_restriction_wins():
    assert planned([ingress("web@a!1")], [ingress("web@b!2")]) == ({}, [])


@pytest.mark.parametrize(("hosts", "follows"), [(["a.x", "b.x"], True), (["*.x"], True), ([], True), (["a.x"], False)])
def test_a_certificate_follows_to_its_hosts_or_is_named(hosts, follows):
    old, tls = ingress("web@a.x"), [{"hosts": hosts, "secretName": "bought"}]
    old["spec"]["tls"] = tls
    inherited, (note,) = planned([old], [ingress("web@b.x")])
    assert [each.tls for each in inherited.values()] == ([tls] if follows else [])
    assert note.weight == Weight.DATA
    assert "the certificate bought" in note.text


@pytest.mark.parametrize(
    "access",
    [
        Access(),
        Access(users=("ada:x",)),
        Access(ranges=("192.0.2.0/24",)),
        Access(login=Login("http", "id.test", 80, "/", ())),
    ],
)
def test_the_proxy_reads_each_restriction_of_the_file(access):
    *secrets, document = documents(Route("web", "", "a", 80, access=access), "shop")
    annotations = document["metadata"]["annotations"]
    assert is_guarded(document) == access.restricted
    assert auth_secret(annotations, "shop") == (secrets[0]["metadata"]["name"] if access.users else "")
    assert options_of(annotations).allowed == ((access.ranges,) if access.ranges else ())
    assert auth_host(annotations) == ("id.test" if access.login else "")
