"""What the user reads when restic keeps retrying."""

import asyncio

import pytest

from kybern.backups import restic
from kybern.backups.errors import BackupError
from kybern.pb.v1 import node_agent_pb2 as pb
from tests.waiting import eventually_async


@pytest.mark.parametrize(
    ("said", "message"),
    [
        ("Stat(<config/>) returned error, retrying after 1.2s: Access Denied.", "cannot be used: Access Denied"),
        ("", "does not answer within 45 s"),
    ],
)
async def test_a_timeout_quotes_the_reason_of_the_last_retry(tmp_path, monkeypatch, said, message):
    program = tmp_path / "restic"
    program.write_text(f"#!/bin/sh\necho '{said}' >&2; touch {tmp_path}/said; exec sleep 300\n")
    program.chmod(0o755)

    timeout, real = asyncio.timeout(None), asyncio.timeout
    monkeypatch.setattr(asyncio, "timeout", lambda delay: timeout if delay == restic.OPEN_TIMEOUT else real(delay))

    async def time_out(*_):
        await eventually_async((tmp_path / "said").exists)
        timeout.reschedule(0)
        await asyncio.Event().wait()

    monkeypatch.setattr(restic, "_program", lambda: program)
    monkeypatch.setattr(restic, "_wait", time_out)
    with pytest.raises(BackupError, match=message):
        await restic.Restic(pb.BackupRepository(location="/backup"), tmp_path).snapshots()


async def test_a_wrong_key_ends_a_call_that_has_no_timeout(tmp_path, monkeypatch):
    retry = "Stat(<config/>) returned error, retrying after 1s: The Access Key Id does not exist.\n"
    program = tmp_path / "restic"
    program.write_text(f"#!/bin/sh\nprintf '{retry * 3}' >&2; exec sleep 30\n")
    program.chmod(0o755)
    monkeypatch.setattr(restic, "_program", lambda: program)
    with pytest.raises(BackupError, match="cannot be used: The Access Key Id does not exist"):
        await restic.Restic(pb.BackupRepository(location="/backup"), tmp_path).check()


@pytest.mark.parametrize(
    ("reason", "message"),
    [
        ("Client sent an HTTP request to an HTTPS server.", "server; write s3:https://"),
        ("The authorization header is malformed; the region is wrong; expecting 'eu-1'.", "as AWS_DEFAULT_REGION"),
        ("tls: failed to verify certificate: x509: certificate signed by unknown authority", "as ca.crt"),
        ("The specified bucket is not valid.", "bucket is not valid."),
        ("dial tcp 192.0.2.1:443: connect: connection refused", ""),
    ],
)
def test_a_mistake_ends_the_retries_and_gets_its_remedy(reason, message):
    said = restic._config_error(f"Stat(<config/>) returned error, retrying after 1s: Stat: {reason}\n" * 3)
    assert said.endswith(message) if message else not said
