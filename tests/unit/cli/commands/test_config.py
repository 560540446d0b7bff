"""`kybern config`: what is sent to the API, and what is not."""

import json

import pytest

from cli import main
from cli.commands import config
from kybern.config import settings
from kybern.config.models import Cluster


class RecordingApi:
    def __init__(self):
        self.written = []

    async def get(self, path, query):
        if path == "/configz":
            return json.loads(settings.configz(Cluster(), Cluster()))
        return {"metadata": {"name": settings.NAME}, "data": {settings.KEY: "event_ttl: 5\n"}}

    async def ask(self, method, path, query, body):
        self.written.append(json.loads(body)["data"][settings.KEY])


@pytest.fixture
def api(monkeypatch, tmp_path):
    api = RecordingApi()
    monkeypatch.setattr(config, "_api", lambda *_: api)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    return api


@pytest.mark.parametrize(("editor", "written"), [(": >", []), (r"printf '\r\n' >", []), ("printf '{}' >", ["{}"])])
def test_an_empty_file_cancels_an_edit(api, monkeypatch, editor, written):
    monkeypatch.setenv("KUBE_EDITOR", editor)
    assert main.run(["config", "edit"]) == 0
    assert api.written == written


@pytest.mark.parametrize(
    ("assignment", "refusal"),
    [
        ("default_toleration_seconds=.inf", "default_toleration_seconds: Expected `int"),
        ("dns.hosts={no: [192.0.2.1]}", "Expected `str`"),
    ],
)
def test_a_wrong_value_reaches_the_check_as_it_was_typed(api, assignment, refusal):
    main.run(["config", "set", assignment])
    with pytest.raises(ValueError, match=refusal):
        settings.overlay(Cluster(), settings.parse(api.written[0]))


def test_unset_reports_a_stored_setting_that_a_downgraded_master_lacks(api, monkeypatch, capsys):
    async def get(path, _):
        if path != "/configz":
            return {"metadata": {"name": settings.NAME}, "data": {settings.KEY: "ingress_ipv6: true\n"}}
        answer = json.loads(settings.configz(Cluster(), Cluster()))
        del answer["file"]["ingress_ipv6"]
        return answer

    monkeypatch.setattr(api, "get", get)
    assert main.run(["config", "unset", "ingress_ipv6"]) == 0
    assert (api.written, capsys.readouterr().out.splitlines()[0]) == ([""], "changed: ingress_ipv6")
