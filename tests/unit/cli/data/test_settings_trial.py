"""A new backup destination and new receivers are tried at once."""

from datetime import UTC, datetime
from unittest import mock

import msgspec

from cli.data.settings_trial import try_changes
from kybern.api import errors
from kybern.api.records.backups.backup_state import Status
from kybern.api.records.record_json import encode
from kybern.clock import run_virtual

BACKUPS = {"volume_backup": {"destination": "/new", "credentials_secret": "keys"}}
ALERTS = {"alerts": {"secret": "alerts"}}


def api_without_watches():
    return mock.AsyncMock(list=mock.AsyncMock(side_effect=errors.bad_request("no lists")))


def state(destination, secret, message=""):
    since, problem = datetime(2026, 1, 1, tzinfo=UTC), "Unusable" if message else ""
    status = Status(destination, "never", since, message=message, credentials_secret=secret)
    data = {"status": encode(msgspec.structs.replace(status, problem=problem))}
    return msgspec.json.encode({"metadata": {"name": "backup-state"}, "data": data})


def test_only_the_verdict_on_the_new_destination_and_secret_counts():
    api = api_without_watches()
    api.ask.side_effect = [state("/old", "keys"), state("/new", "old"), state("/new", "keys", "wrong key")]
    assert run_virtual(try_changes(api, {}, BACKUPS)) == ["backups do not work yet: wrong key"]


def test_the_verdict_of_a_leader_that_names_no_secret_counts():
    api = api_without_watches()
    api.ask.return_value = state("/new", "")
    assert run_virtual(try_changes(api, {}, BACKUPS)) == []


def test_a_cluster_without_a_verdict_is_no_error():
    def ask(method, *_, **__):
        if method != "GET":
            raise errors.bad_request("no Secret")
        return state("/old", "")

    api = api_without_watches()
    api.ask.side_effect = ask
    backups, alerts = run_virtual(try_changes(api, {}, BACKUPS | ALERTS))
    assert "still trying" in backups
    assert alerts.endswith("no Secret")


def test_receivers_get_a_test_message_only_when_they_are_new():
    api = api_without_watches()
    api.ask.return_value = b'{"master": "m1", "problems": {"mail": "no login", "phone": ""}}'
    assert run_virtual(try_changes(api, ALERTS | BACKUPS, ALERTS | BACKUPS)) == []
    assert run_virtual(try_changes(api, ALERTS | BACKUPS, {})) == []
    assert run_virtual(try_changes(api, {}, ALERTS)) == ["the test message to mail has failed: no login"]
