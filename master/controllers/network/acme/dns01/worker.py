"""A process that calls dns-lexicon: it reads a `Request`, and writes an `Outcome` for each record.

Most providers' code waits for an answer without a limit, and only a process can be ended. The library's messages may
hold credentials, as in a URL, so none of them is passed on.
"""

from __future__ import annotations

import argparse
import contextlib
import signal
import sys
from collections.abc import Mapping
from typing import Any

import dns.exception
import dns.query
import dns.rcode
import dns.tsig
import msgspec
import requests

# Its public `Client` guesses the zone from a public suffix list, which it downloads.
from lexicon._private.discovery import load_provider_module
from lexicon.config import ConfigResolver
from lexicon.exceptions import AuthenticationError
from lexicon.interfaces import Provider

from kybern.config.rules.dns import name_server
from kybern.host import dns_library
from master.controllers.network.acme.dns01.messages import Outcome, Record, Request

# In case the master dies before it can end this process.
_MAX_LIFETIME = 120
_UPDATE_TIMEOUT = 20


class _RefusedError(Exception):
    """Nothing was changed. The text is our own."""

    def __init__(self, text: str, *, general: bool = True) -> None:
        super().__init__(text)
        self.general = general


def _options(parser: argparse.ArgumentParser, given: Mapping[str, str]) -> dict[str, object]:
    """A misspelt key would otherwise look like wrong credentials."""
    defaults = {action.dest: action.default for action in parser._actions}
    if not given.keys() <= defaults.keys():
        raise _RefusedError(f"its Secret has a key that it does not know; it takes {', '.join(sorted(defaults))}")
    flags = {name for name, default in defaults.items() if isinstance(default, bool)}
    options = defaults | {name: text.lower() == "true" if name in flags else text for name, text in given.items()}
    return {name: value for name, value in options.items() if value is not None}


def _open(request: Request, zone: str) -> Provider:
    if request.provider not in dns_library.providers():
        raise _RefusedError("dns-lexicon has no provider of that name (see acme.dns.provider)")
    kind, parser = load_provider_module(request.provider).Provider, argparse.ArgumentParser(add_help=False)
    kind.configure_parser(parser)
    settings = {"provider_name": request.provider, "domain": zone, "ttl": request.ttl}
    config = ConfigResolver()  # type: ignore[no-untyped-call]
    config.with_dict(settings | {request.provider: _options(parser, request.options)})
    provider: Provider = _rfc2136(kind, config, request.options) if request.provider == "ddns" else kind(config)
    provider.authenticate()
    return provider


def _rfc2136(kind: Any, config: ConfigResolver, options: Mapping[str, str]) -> Any:
    """The library does not look at the server's answer, and would take a refused update for done."""
    try:
        host, port = name_server(options.get("ddns_server", ""))
    except ValueError:
        raise _RefusedError("ddns_server in its Secret must be an IP address, with or without a port") from None
    try:
        provider = kind(config)
    except (AttributeError, ValueError, dns.exception.DNSException):
        raise _RefusedError("auth_token in its Secret must be ALGORITHM:KEY_NAME:SECRET") from None

    def update(message: Any) -> None:
        code = dns.query.tcp(message, host, _UPDATE_TIMEOUT, port).rcode()
        if code != dns.rcode.NOERROR:
            raise _RefusedError(f"it refuses the update with {dns.rcode.to_text(code)}", general=False)

    provider._run_query = update
    # It looks for the zone among its own options, where there is none.
    provider.zone = provider.domain
    return provider


def _failure(error: Exception, *, opened: bool) -> Outcome:
    """`opened`: whether it came after the provider's login."""
    name = type(error).__name__
    if isinstance(error, _RefusedError):
        return Outcome(str(error), error.general, unchanged=True)
    if isinstance(error, AuthenticationError | dns.tsig.PeerError):
        return Outcome(f"it refuses the credentials, or does not know the zone ({name})", general=True, unchanged=True)
    if isinstance(error, requests.HTTPError) and error.response is not None:
        status = error.response.status_code
        general = not opened or status in (401, 429) or status >= 500
        return Outcome(f"it answers with HTTP {status}", general, unchanged=not opened or status < 500)
    if isinstance(error, OSError | EOFError | dns.exception.Timeout):
        unchanged = not opened or isinstance(error, ConnectionRefusedError)
        return Outcome(f"it cannot be reached, or does not answer ({name})", general=True, unchanged=unchanged)
    return Outcome(f"dns-lexicon fails with {name}; check the Secret's keys", general=not opened, unchanged=not opened)


def _change(request: Request, record: Record) -> Outcome:
    try:
        provider = _open(request, record.zone)
    except Exception as error:
        return _failure(error, opened=False)
    try:
        if request.action == "create":
            refused = provider.create_record("TXT", record.name, record.value) is False
            return Outcome("it has not created the record" if refused else "")
        # Many providers fail when asked to delete what is not there, as after a crash before its creation.
        try:
            provider.delete_record(None, "TXT", record.name, record.value)
        except Exception:
            if request.provider == "ddns" or provider.list_records("TXT", record.name, record.value):
                raise
        return Outcome()
    except Exception as error:
        return _failure(error, opened=True)
    finally:
        with contextlib.suppress(Exception):
            provider.cleanup()


def main() -> None:
    """The process. After a general failure, the other records get the same without being tried."""
    signal.alarm(_MAX_LIFETIME)
    request = msgspec.json.decode(sys.stdin.buffer.read(), type=Request)
    outcomes: list[Outcome] = []
    with contextlib.redirect_stdout(sys.stderr):
        for record in request.records:
            given_up = bool(outcomes) and outcomes[-1].general
            outcomes.append(Outcome(outcomes[-1].error, True, True) if given_up else _change(request, record))
    sys.stdout.buffer.write(msgspec.json.encode(outcomes))


if __name__ == "__main__":
    main()
