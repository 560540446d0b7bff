"""Imports aiohttp in half of the usual time."""

import os

_VARIABLE = "SSL_CERT_FILE"


def import_aiohttp() -> None:
    """Keep aiohttp from parsing the system's CAs twice for its default TLS contexts. Call it before any thread starts.

    Commands never use those contexts: each request brings the context of its kubeconfig.
    """
    before = os.environ.get(_VARIABLE)
    os.environ[_VARIABLE] = os.devnull
    try:
        import aiohttp  # noqa: F401, PLC0415
    finally:
        if before is None:
            del os.environ[_VARIABLE]
        else:
            os.environ[_VARIABLE] = before
