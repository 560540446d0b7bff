"""What the user reads when `acme.directory` does not lead to an ACME server."""

import pytest

from kybern.config.models import Acme
from master.controllers.network.acme import keys, protocol
from master.controllers.network.acme.schedule import AcmeError
from tests.receivers import Webhook, serving


@pytest.mark.parametrize(("scheme", "message"), [("http", "HTTP 404, so check"), ("https", "does not speak TLS")])
async def test_another_server_is_blamed_on_the_setting(monkeypatch, scheme, message):
    monkeypatch.setenv("no_proxy", "*")
    with serving(Webhook()) as server:
        server.status = 404
        with pytest.raises(AcmeError, match=rf"{message} .*acme\.directory"):
            async with protocol.open_account(Acme("a@shop.example", f"{scheme}://{server.address}/"), keys.new_key()):
                pass
