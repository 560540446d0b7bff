"""Waiting for a master that systemd has started, and that does not serve yet."""

from unittest.mock import AsyncMock, Mock

import pytest

from cli.cluster.host import join_tokens
from kybern.api import errors
from kybern.clock import run_virtual
from kybern.errors import UserError

UNREACHABLE = errors.unavailable("no API server can be reached")


@pytest.fixture
def client(monkeypatch):
    client = AsyncMock()
    monkeypatch.setattr(join_tokens, "GrpcClient", Mock(return_value=client))
    monkeypatch.setattr(join_tokens, "grpc_addresses", Mock())
    monkeypatch.setattr(join_tokens, "credentials", Mock(return_value=[None]))
    return client


def test_a_slow_master_is_waited_for(client, tmp_path):
    client.list.side_effect = [*[UNREACHABLE] * 60, None]
    run_virtual(join_tokens.wait_for_master(tmp_path))
    assert client.list.await_count == 61


def test_the_wait_ends_with_the_reason(client, tmp_path):
    client.list.side_effect = UNREACHABLE
    with pytest.raises(UserError, match="no API server can be reached"):
        run_virtual(join_tokens.wait_for_master(tmp_path))
