"""Downloads the programs that Kybern installs."""

from __future__ import annotations

import hashlib
import http.client
import urllib.request

from kybern.errors import UserError

# Seconds without a byte.
_TIMEOUT = 30


class UnreachableError(UserError):
    """A file cannot be fetched. Unlike after a wrong checksum, another source may be tried."""


def download(url: str, checksum: str, hint: str) -> bytes:
    """The file at a URL, verified. `hint` says what to do without the file, and begins with "or".

    Raises:
        UnreachableError: when it cannot be fetched.
        UserError: when it has another checksum.
    """
    try:
        with urllib.request.urlopen(url, timeout=_TIMEOUT) as response:  # noqa: S310 - callers pass constants
            content = bytes(response.read())
    except (OSError, http.client.HTTPException) as error:
        raise UnreachableError(f"cannot download {url}: {error}", f"check the network, {hint}") from error
    verify(url, content, checksum, hint)
    return content


def verify(name: str, content: bytes, checksum: str, hint: str) -> None:
    """Compare a file with its pinned checksum, which has the form `sha256:HEX`.

    Raises:
        UserError: when they differ.
    """
    algorithm, _, digest = checksum.partition(":")
    if hashlib.new(algorithm, content).hexdigest() != digest:
        raise UserError(f"{name} does not match its checksum", f"try again, {hint}")


def pip_reason(stderr: str) -> str:
    """Why pip has failed. If the index cannot be reached, its last line says only that there is no such package."""
    lines = stderr.strip().splitlines() or ["pip gave no reason"]
    retries = [line.partition("connection broken by ")[2] for line in lines if "connection broken by " in line]
    return f"the package index cannot be reached: {retries[-1]}" if retries else lines[-1]
