"""Sends a message to a receiver, or a heartbeat to a monitor. No result ever quotes a URL."""

from __future__ import annotations

import errno
import os
import socket
import ssl
import sys
from collections.abc import Awaitable, Callable

import aiohttp
import msgspec
from yarl import URL

from kybern import command
from kybern.client import host_proxy
from kybern.struct import Frozen
from master.alerts.messages import Message

# The request is in the environment: arguments are public, and a temporary file needs a disk with room.
REQUEST_VARIABLE = "KYBERN_ALERT"
SEND_TIMEOUT = 45
_PING_TIMEOUT = 15.0


class Outcome(Frozen):
    """The result of sending a message.

    `problem` is empty after a success. `refused` means that the URL is not acceptable, so a retry is pointless.
    """

    problem: str = ""
    refused: bool = False


Send = Callable[[str, Message | None], Awaitable[Outcome]]


async def send(url: str, message: Message | None) -> Outcome:
    """Send a message to an Apprise URL. If `message` is None, only validate the URL.

    Apprise runs in a subprocess, because it blocks, cannot be interrupted, logs URLs and takes 30 MB.
    """
    request = msgspec.json.encode({"url": url, "message": message, "timeout": SEND_TIMEOUT}).decode()
    program = [sys.executable, "-P", "-m", "master.alerts.apprise_sender"]
    environment = {**os.environ, **host_proxy.variables(), REQUEST_VARIABLE: request}
    # requests has a list of CAs of its own, which lacks those that were added to the host. Mail uses the host's list.
    if trusted := ssl.get_default_verify_paths().cafile:
        environment.setdefault("REQUESTS_CA_BUNDLE", trusted)
    try:
        result = await command.run_async(program, timeout=SEND_TIMEOUT, check=False, env=environment)
        return msgspec.json.decode(result.stdout, type=Outcome)
    except command.CommandError as error:
        # The timeout includes the start of Apprise, which takes seconds of CPU time.
        late = f"it did not answer within {SEND_TIMEOUT} s, or this master is overloaded"
        if error.errno == errno.EIO:
            return Outcome(f"Apprise has failed: {error}")
        return Outcome(late if error.errno == errno.ETIMEDOUT else f"this master {error}")
    except msgspec.DecodeError:
        return Outcome(f"Apprise ended with exit code {result.returncode}")


async def ping(url: str) -> str:
    """Send a GET request to a heartbeat URL. Return a description of the failure, or an empty string on success."""
    try:
        address = URL(url)
        if address.scheme not in ("http", "https") or not address.host:
            return "its URL must begin with https:// or http://"
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(_PING_TIMEOUT)) as session,
            session.get(address, proxy=host_proxy.proxy_for(address), allow_redirects=False) as response,
        ):
            return "" if response.status < 300 else f"it answers with HTTP status {response.status}"
    except aiohttp.ClientConnectorCertificateError as error:
        return f"its certificate is not trusted: {getattr(error.certificate_error, 'verify_message', 'it is invalid')}"
    except aiohttp.ClientHttpProxyError as error:
        return f"the proxy answers with HTTP status {error.status}"
    except aiohttp.ClientProxyConnectionError as error:
        return f"the proxy cannot be reached: {_system_reason(error.os_error)}"
    except ValueError:
        return "its URL is not valid"
    except TimeoutError:
        return f"it did not answer within {_PING_TIMEOUT:g} s"
    except (aiohttp.ClientError, OSError) as error:
        return f"it cannot be reached: {_system_reason(getattr(error, 'os_error', error))}"


def _system_reason(error: Exception) -> str:
    """Return the operating system's text for an error. The texts of aiohttp and asyncio would reveal the address."""
    if isinstance(error, socket.gaierror | ssl.SSLError):
        return str(error.strerror)
    return os.strerror(error.errno) if isinstance(error, OSError) and error.errno else type(error).__name__
