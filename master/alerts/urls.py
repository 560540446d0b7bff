"""Parses receivers' URLs leniently, and redacts their secrets from other texts. Pure."""

from __future__ import annotations

import base64
import re
from collections.abc import Collection
from urllib.parse import quote, unquote

_HOST = r"(?:[\w.-]+|\[[0-9a-f:]+\])(?::[0-9]{1,5})?(?:/|\?[\w:+%&.-]+=|\?[^@]*$|$)"
# A password never spans a path or an option. Otherwise a mistyped host would send the login to a recipient's domain.
_PASSWORD = r"(?:(?![?&][\w:+%.-]+=|@[^@]*/).)*?"  # noqa: S105 - a pattern
# Only these schemes have a login; others have tokens in its place. The lookahead excludes HOST:PORT before an option
# with an @.
_LOGIN = re.compile(
    rf"(?P<scheme>(?:mailto|json|form|xml|ntfy)s?://)(?!(?:[^:/?@]*@)?{_HOST})"
    rf"(?P<user>[^:/?]+):(?P<password>{_PASSWORD})@(?={_HOST})",
    re.IGNORECASE,
)
_PUBLIC_PARTS = re.compile(r"^\w+://|[?&][\w:+-]+=")
_WORD = re.compile(r"[^\W_]{4,}")
# A shorter word is hidden only where it stands alone: a host called mail must not garble "mailbox".
_MIN_TOKEN_LENGTH = 8
_HIDDEN = "***"


def with_encoded_login(url: str) -> str:
    """The URL with its user and password percent-encoded. What is encoded already stays as it is."""
    if (login := _LOGIN.match(url)) is None:
        return url
    user, password = (quote(login[part], safe="%") for part in ("user", "password"))
    return f"{login['scheme']}{user}:{password}@{url[login.end() :]}"


def other_parameters(url: str, known: Collection[str]) -> dict[str, str]:
    """Return the URL's query parameters, except Apprise's options, which are in `known` or start with +, - or :."""
    pairs = (part.partition("=") for part in url.partition("?")[2].split("&"))
    parameters = {unquote(name): unquote(value) for name, _, value in pairs if name}
    return {name: value for name, value in parameters.items() if name.lower() not in known and name[0] not in "+-: "}


def redact(text: str, url: str, user: str, password: str) -> str:
    """Mask the password and the words of the URL in a receiver's reply, because any of the words may be a token."""
    secrets = {word for form in (url, unquote(url)) for word in _WORD.findall(_PUBLIC_PARTS.sub(" ", form))}
    if password:
        logins = (password, f"{user}:{password}", f"\0{user}\0{password}")
        secrets |= {password, quote(password, safe=""), *(base64.b64encode(one.encode()).decode() for one in logins)}
    for secret in sorted(secrets, key=len, reverse=True):
        pattern = re.escape(secret) if len(secret) >= _MIN_TOKEN_LENGTH else f"(?<![a-z]){re.escape(secret)}(?![a-z])"
        text = re.sub(pattern, _HIDDEN, text, flags=re.IGNORECASE)
    return text
