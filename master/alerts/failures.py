"""Says why a message has not arrived, from Apprise's log. Pure."""

from __future__ import annotations

import ast
import contextlib
import json
import re
from collections.abc import Callable, Iterable

_MAX_QUOTE_LENGTH = 200
_BYTES = r"""(b'(?:[^'\\\n]|\\.)*'|b"(?:[^"\\\n]|\\.)*")"""
_HTTP_STATUS = re.compile(r"error=([1-5][0-9]{2})")
_HTTP_BODY = re.compile(rf"Response Details:\s*{_BYTES}")
_SMTP_REPLY = re.compile(rf"\b([45][0-9]{{2}}),? {_BYTES}")
_CERTIFICATE = re.compile(r"certificate verify failed: ([\w -]+)")
_UNKNOWN_CA = re.compile(r"issuer|self.signed")
_ADD_CA = "add its CA on every master with update-ca-certificates"
_EXCEPTION = re.compile(r"Exception: (.+)")
_CAUSES = {
    "Tunnel connection failed: 407": "the proxy refuses the login",
    "Tunnel connection failed": "the proxy does not connect to it",
    "ProxyError": "the proxy cannot be reached",
    "WRONG_VERSION_NUMBER": "it does not speak TLS on this port",
    "STARTTLS extension not supported": "it offers no STARTTLS on this port",
    "AUTH extension not supported": "it offers no login; most servers do only with mailtos://",
    "Connection refused": "it refuses the connection",
    "unexpectedly closed: timed out": "it does not answer; if its port expects TLS at once, add mode=ssl to the URL",
    "timed out": "it does not answer",
    "Name or service not known": "its name cannot be resolved",
    "name resolution": "its name cannot be resolved",
    "unreachable": "there is no route to it",
    "No route to host": "there is no route to it",
}


def describe(logged: Iterable[str], redact: Callable[[str], str]) -> str:
    """Return the cause of a failed delivery from Apprise's log. Any quoted reply is passed through `redact`."""

    def quoting(cause: str, words: str) -> str:
        """Append the receiver's own words to a cause, redacted and shortened."""
        words = "".join(filter(str.isprintable, " ".join(redact(words).split())))
        return f"{cause}: {words[:_MAX_QUOTE_LENGTH]}" if words else cause

    # The payload is logged too, and must not be taken for the cause.
    text = "\n".join(entry for entry in logged if _HTTP_BODY.match(entry) or "payload" not in entry.lower())
    if (status := _HTTP_STATUS.search(text)) and status[1].startswith("3"):
        return f"it redirects with HTTP status {status[1]}; use the URL that it leads to"
    if status:
        body = _HTTP_BODY.search(text)
        return quoting(f"it answers with HTTP status {status[1]}", _error_in_body(_decode(body[1])) if body else "")
    if reply := _SMTP_REPLY.search(text):
        verb = "refuses the login" if reply[1] in ("534", "535") else "answers"
        return quoting(f"it {verb} with SMTP status {reply[1]}", _decode(reply[2]))
    if certificate := _CERTIFICATE.search(text):
        remedy = f"; {_ADD_CA}" if _UNKNOWN_CA.search(certificate[1]) else ""
        return quoting("its certificate is not trusted", certificate[1]) + remedy
    if cause := next((cause for sign, cause in _CAUSES.items() if sign in text), ""):
        return cause
    exception = _EXCEPTION.search(text)
    return quoting("it does not take the message", exception[1] if exception else "")


def _decode(literal: str) -> str:
    """Convert a Python bytes literal from the log to text. A malformed literal gives an empty string."""
    try:
        return bytes(ast.literal_eval(literal)).decode(errors="replace")
    except (SyntaxError, ValueError):
        return ""


def _error_in_body(body: str) -> str:
    """Extract the error message from an HTTP body. Whole pages are left out, because they may echo the request."""
    with contextlib.suppress(ValueError, RecursionError):
        if isinstance(document := json.loads(body), dict):
            values = (document.get(field) for field in ("description", "error", "message"))
            return next((value for value in values if isinstance(value, str)), "")
    return "" if "<" in body or len(body) > _MAX_QUOTE_LENGTH else body
