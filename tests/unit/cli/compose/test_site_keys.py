"""The keys of `x-kybern.https`: what they become, and what is refused."""

import json

import jsonschema
import pytest

from cli.compose.convert.https.ingresses import place_of, restrictions_in
from cli.compose.convert.https_choices import HttpsChoices, Site
from cli.compose.convert.service.config_objects import content_object, content_of
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.errors import ComposeError
from cli.compose.load.schema import SCHEMA
from cli.compose.notes import Weight
from kybern.formats import sha_crypt
from tests.unit.cli.compose.converted import converted, of_kind, texts

UNSALTED = b"ada:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="
PROTECTED = {"host": "a.test", "password": "users"}


def file_with(https, web=None, **others):
    return {
        "services": {"web": {"image": "a", "x-kybern": {"https": https}, **(web or {})}, **others},
        "secrets": {"users": {"file": "users.txt"}},
    }


def site(folder, https, users=b"ada:secret\n", settings=None, **services):
    if users is not None:
        (folder / "users.txt").write_bytes(users)
    return converted(folder, json.dumps(file_with(https, **services)), settings)


def restrictions(result):
    assert texts(result, Weight.BLOCKS) == []
    ingresses = of_kind(result, "Ingress").values()
    return {str(place_of(each)): sorted(restrictions_in(each["metadata"]["annotations"])) for each in ingresses}


def test_a_longer_path_has_the_restrictions_of_a_shorter_one_unless_it_says_false(tmp_path):
    https = [
        {"host": "a.test", "allow": "192.0.2.1, 2001:db8::/32"},
        {"host": "a.test", "path": "/admin", "password": "users"},
        {"host": "a.test", "path": ["/hook", "/admin/ping"], "allow": False},
    ]
    jsonschema.validate(file_with(https), SCHEMA)
    assert restrictions(site(tmp_path, https)) == {
        "a.test": ["allow"],
        "a.test/admin": ["allow", "password"],
        "a.test/hook": [],
        "a.test/admin/ping": ["password"],
    }


def test_a_path_has_the_password_of_a_service_whose_profile_is_not_active(tmp_path):
    front = {"image": "b", "profiles": ["front"], "x-kybern": {"https": PROTECTED}}
    result = site(tmp_path, {"host": "a.test", "path": "/api", "strip_path": True}, front=front)
    assert restrictions(result) == {"a.test/api": ["password"]}


def test_the_pages_of_the_login_itself_need_no_login(tmp_path):
    sso = {"image": "b", "x-kybern": {"https": {"host": "a.test", "path": "/oauth2"}}}
    result = site(tmp_path, {"host": "a.test", "login": "http://sso:4180/"}, sso=sso)
    assert restrictions(result) == {"a.test": ["login"], "a.test/oauth2": []}


def test_a_host_from_the_command_line_has_the_restrictions_too(tmp_path):
    settings = ConvertOptions(https=HttpsChoices((Site("web", "b.test"),)))
    found = restrictions(site(tmp_path, ["a.test", PROTECTED | {"path": "/admin"}], settings=settings))
    assert found["b.test"] == []
    assert found["b.test/admin"] == ["password"]


@pytest.mark.parametrize(
    "users",
    [
        b"ada:secret",
        b"\xef\xbb\xbfada:secret\r\n",
        b"# we\n\nada: secret \n",
    ],
)
def test_users_read_alike_however_they_are_saved(tmp_path, users):
    user, _, hashed = htpasswd_of(tmp_path, users).decode().partition(":")
    assert (user, hashed) == ("ada", sha_crypt.hashed("secret", hashed.split("$")[2]))


def htpasswd_of(folder, users, salt="", before=b""):
    applied = {("Secret", "https-users-users.shop"): content_object("Secret", "", {"auth": before})}
    (secret,) = of_kind(site(folder, PROTECTED, users, ConvertOptions(applied=applied, salt=salt)), "Secret").values()
    return content_of(secret, "auth")


def test_a_salted_hash_stays_while_it_verifies(tmp_path):
    first = htpasswd_of(tmp_path, b"ada:secret\nbob:secret", "one")
    assert len({line.partition(b":")[2] for line in first.split()}) == 2
    assert htpasswd_of(tmp_path, b"ada:secret\nbob:secret", "two") != first
    assert htpasswd_of(tmp_path, b"ada:secret\nbob:secret", "two", first) == first
    ada, bob = htpasswd_of(tmp_path, b"ada:secret\nbob:other", "two", first).split()
    assert (ada in first, bob in first) == (True, False)


def test_an_unsalted_hash_is_replaced_unless_the_user_has_written_it(tmp_path):
    assert htpasswd_of(tmp_path, b"ada:secret", before=UNSALTED).startswith(b"ada:$6$")
    assert htpasswd_of(tmp_path, UNSALTED) == UNSALTED


def test_a_checkout_without_the_secret_keeps_the_users_of_the_cluster(tmp_path):
    secrets = of_kind(site(tmp_path, PROTECTED), "Secret")
    (tmp_path / "users.txt").unlink()
    settings = ConvertOptions(applied={("Secret", name): each for name, each in secrets.items()})
    assert of_kind(site(tmp_path, PROTECTED, None, settings), "Secret") == secrets


@pytest.mark.parametrize(
    ("https", "more", "reason"),
    [
        (PROTECTED, {"users": None}, "cannot read"),
        (PROTECTED, {"users": b"hunter2"}, "line 1 of the secret must be USER:PASSWORD"),
        (PROTECTED, {"users": b"ada:$$apr1$$hunter2$$x"}, "must be hashed as by htpasswd"),
        (PROTECTED | {"password": "hunter2"}, {}, "the NAME of a top-level `secrets:"),
        (PROTECTED | {"certificate": "users"}, {}, "no certificate"),
        (PROTECTED | {"redirect_from": "a.test"}, {}, "cannot redirect"),
        (PROTECTED, {"web": {"ports": ["8001:8080"]}}, "published port would be a way around"),
        (PROTECTED, {"web": {"environment": {"VIRTUAL_HOST": "b.test"}}}, "b.test would be a way around"),
    ],
)
def test_a_site_that_cannot_be_protected_as_written_is_refused(tmp_path, https, more, reason):
    (text,) = texts(site(tmp_path, https, **more), Weight.BLOCKS)
    assert reason in text
    assert "hunter2" not in text


@pytest.mark.parametrize(
    ("keys", "reason"),
    [
        ({"hsts": True}, "headers"),
        ({"headers": {"Content-Length": 1}}, "only the proxy may set"),
        ({"headers": {"A b": "c"}}, "is not a header"),
        ({"headers": {"A": "b" * 5000}}, "4 KiB"),
        ({"cors": "app.example"}, "origins such as"),
        ({"pasword": "users"}, "did you mean password"),
        ({"basic_auth": "users"}, "did you mean password"),
        ({"rate-limit": "1/s"}, "did you mean rate_limit"),
        ({"password": "${UNSET}"}, "password is empty"),
        ({"allow": None}, "allow is empty"),
        ({"allow": " , "}, "allow must be 1 to"),
        ({"allow": ["192.0.2.1", "office"]}, "not 'office'"),
        ({"rate_limit": 100}, "such as 100/10s"),
        ({"redirect_to": "https://b.test/\r\nX: y"}, "redirect_to must be a URL"),
        ({"login": {"url": "http://a.test/", "headers": "X: y"}}, "headers must list"),
    ],
)
def test_a_wrong_key_is_named(tmp_path, keys, reason):
    with pytest.raises(ComposeError, match=reason):
        site(tmp_path, {"host": "a.test", **keys})


def test_the_schema_refuses_a_mistyped_key():
    with pytest.raises(jsonschema.ValidationError):
        jsonschema.validate(file_with({"host": "a.test", "pasword": "users"}), SCHEMA)


def test_each_sticky_service_has_one_cookie_for_all_of_its_paths(tmp_path):
    api = {"image": "b", "x-kybern": {"https": {"host": "a.test", "path": ["/api", "/ws"], "sticky": True}}}
    ingresses = of_kind(site(tmp_path, [{"host": "a.test", "sticky": True}, "b.test"], api=api), "Ingress").values()
    key = "nginx.ingress.kubernetes.io/session-cookie-name"
    cookies = {str(place_of(each)): each["metadata"]["annotations"].get(key) for each in ingresses}
    assert cookies == {"a.test": "kybern-web", "a.test/api": "kybern-api", "a.test/ws": "kybern-api", "b.test": None}
