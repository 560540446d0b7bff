"""Creates and deletes records at the DNS provider, by running `worker.py`."""

from __future__ import annotations

import asyncio
import errno
import os
import sys
from base64 import b64decode
from collections.abc import Mapping, Sequence
from typing import Literal

import msgspec

from kybern import command
from kybern.client import host_proxy
from kybern.config.models import AcmeDns
from kybern.host import dns_library
from master.controllers.network.acme.dns01.messages import Outcome, Record, Request
from master.controllers.network.acme.schedule import AcmeError

TIMEOUT = 60.0
# Of the master's environment. Providers' SDKs would take credentials and endpoints from the rest.
_INHERITED = ("requests_ca_bundle", "path", "pythonpath")
# Some providers ask tldextract, which has a list of its own and need not download one.
_NO_DOWNLOAD = {"TLDEXTRACT_PUBLIC_SUFFIX_LIST_URLS": ""}


class ProviderError(AcmeError):
    """The provider fails, whatever the host."""


class Provider:
    """For one round of orders: after a general failure, it is not asked again."""

    def __init__(self, settings: AcmeDns, secret: Mapping[str, str] | None) -> None:
        """`secret` is the data of the Secret with the credentials; None if there is none. It blocks for a moment.

        Raises:
            ProviderError: when the library or the Secret is missing.
        """
        self._settings = settings
        where = f"Secret kube-system/{settings.credentials_secret}"
        if names := dns_library.missing(settings.provider):
            remedy = dns_library.install_command(settings.provider)
            raise ProviderError(f"the leading master lacks {', '.join(names)}: run `{remedy}` on every master")
        if not secret:
            raise ProviderError(f"{where}, with the DNS provider's credentials, does not exist or is empty")
        try:
            # A value that was read from a file ends in a newline.
            self._options = {k.lower().replace("-", "_"): b64decode(v).decode().strip() for k, v in secret.items()}
        except ValueError:
            raise ProviderError(f"{where} has a value that is not text") from None
        # Many providers change a record by writing all values of its name, or the whole zone.
        self._one_at_a_time = asyncio.Lock()
        self._failure = ""

    async def change(self, action: Literal["create", "delete"], records: Sequence[Record]) -> list[Outcome]:
        """One outcome for each record."""
        async with self._one_at_a_time:
            if self._failure:
                return [Outcome(self._failure, general=True, unchanged=True)] * len(records)
            settings = self._settings
            outcomes = await _run(Request(action, settings.provider, self._options, settings.ttl, tuple(records)))
            named = f"the DNS provider {settings.provider} fails: "
            outcomes = [Outcome(o.error and named + o.error, o.general, o.unchanged) for o in outcomes]
            self._failure = next((outcome.error for outcome in outcomes if outcome.general), "")
            return outcomes


async def _run(request: Request) -> list[Outcome]:
    env = {name: value for name, value in os.environ.items() if name.lower() in _INHERITED} | _NO_DOWNLOAD
    env |= host_proxy.variables()
    worker = (sys.executable, "-P", "-m", f"{__package__}.worker")
    try:
        done = await command.run_async(
            worker, stdin=msgspec.json.encode(request), timeout=TIMEOUT, check=False, env=env
        )
    except OSError as error:
        hung = error.errno == errno.ETIMEDOUT
        text = f"it has not answered within {TIMEOUT:.0f} s" if hung else f"its process has failed: {error}"
        has_run = hung or error.errno == errno.EIO
        return [Outcome(text, general=True, unchanged=not has_run)] * len(request.records)
    try:
        return msgspec.json.decode(done.stdout, type=list[Outcome])
    except msgspec.DecodeError:
        text = f"its process ended with code {done.returncode}; run `{dns_library.install_command(request.provider)}`"
        return [Outcome(text, general=True)] * len(request.records)
