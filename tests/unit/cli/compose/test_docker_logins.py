"""Reading what `docker login` has stored."""

import base64
import json

import pytest

from cli.compose.images.docker_logins import login_for
from kybern.errors import UserError

HELPER = """#!/bin/sh
read server
case $server in
https://index.docker.io/v1/ | a.example) echo '{"Username": "kept", "Secret": "s"}' ;;
token.example) echo '{"Username": "<token>", "Secret": "s"}' ;;
locked.example) echo the keychain is locked; exit 1 ;;
*) echo credentials not found in native keychain; exit 1 ;;
esac
"""
PLAIN = {"auth": "dTpw"}


@pytest.fixture
def config_file(tmp_path, monkeypatch):
    for name in ("DOCKER_CONFIG", "PATH"):
        monkeypatch.setenv(name, str(tmp_path))
    (tmp_path / "docker-credential-test").write_text(HELPER)
    (tmp_path / "docker-credential-test").chmod(0o755)
    return tmp_path / "config.json"


@pytest.mark.parametrize(
    ("config", "registry", "login"),
    [
        ({"auths": {"https://index.docker.io/v1/": PLAIN}}, "docker.io", b"u:p"),
        ({"auths": {"https://a.example/v2/": PLAIN}}, "a.example", b"u:p"),
        ({"auths": {"a.example": PLAIN}}, "a.example:5000", b""),
        ({"credsStore": "test"}, "docker.io", b"kept:s"),
        ({"credsStore": "test"}, "b.example", b""),
        ({"credsStore": "absent", "credHelpers": {"a.example": "test"}}, "a.example", b"kept:s"),
    ],
)
def test_a_login_comes_from_the_file_or_a_credential_helper(config_file, config, registry, login):
    assert login_for(registry) == ""
    config_file.write_text(json.dumps(config))
    assert base64.b64decode(login_for(registry)) == login


@pytest.mark.parametrize(
    ("store", "registry", "words"),
    [
        ("test", "token.example", "identity token"),
        ("test", "locked.example", "keychain is locked"),
        ("absent", "a.example", "docker-credential-absent"),
        (7, "a.example", "config.json"),
    ],
)
def test_a_login_that_cannot_be_used_is_reported(config_file, store, registry, words):
    config_file.write_text(json.dumps({"credsStore": store}))
    with pytest.raises(UserError, match=words):
        login_for(registry)
