"""The HTTP proxy for a daemon's requests to the outside world, from its own environment or from /etc/environment.

systemd does not give services the variables of that file. They are not put into `os.environ` either, so only the
callers of this module use them, and no library, hook or CNI plugin sends the cluster's own traffic to the proxy.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import quote, unquote

from yarl import URL

from kybern.client import http_proxy

ENVIRONMENT_FILE = Path("/etc/environment")
_PROXIES = ("http_proxy", "https_proxy")
_EXEMPTIONS = "no_proxy"
# Machines, pods and Services have addresses in these ranges, which a proxy for the internet seldom reaches.
_LOCAL = "localhost,127.0.0.0/8,::1,10.0.0.0/8,172.16.0.0/12,192.168.0.0/16,100.64.0.0/10,fc00::/7"
_ASSIGNMENT = re.compile(r"""^[ \t]*(?:export[ \t]+)?(\w+)=(?:"(.*?)"|'(.*?)'|(\S*))""", re.MULTILINE)
_SCHEME = re.compile(r"\w+://")


def variables() -> dict[str, str]:
    """Return the proxy variables for a program that talks to the outside world, in both lower and upper case.

    The file is read at each call, so a change needs no restart. It is ignored if the daemon has any such variable.
    """
    settings = _proxy_settings(os.environ) or _file_settings()
    return settings | {name.upper(): value for name, value in settings.items()}


def proxy_for(url: URL | str) -> str | None:
    """Return the URL of the proxy for a request, or None for a direct connection. The URL may contain a password."""
    return http_proxy.proxy_for(URL(url), variables())


def _file_settings() -> dict[str, str]:
    try:
        text = ENVIRONMENT_FILE.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return {}
    settings = _proxy_settings({name: "".join(value) for name, *value in _ASSIGNMENT.findall(text)})
    exemptions = settings.pop(_EXEMPTIONS, "")
    # Python's libraries understand the asterisk only when it stands alone.
    if not settings or exemptions == "*":
        return {}
    return settings | {_EXEMPTIONS: f"{exemptions},{_LOCAL}".lstrip(",")}


def _proxy_settings(environment: Mapping[str, str]) -> dict[str, str]:
    values = {name: http_proxy.variable(environment, name) for name in (*_PROXIES, _EXEMPTIONS)}
    return {name: _normalized(value) if name in _PROXIES else value for name, value in values.items() if value}


def _normalized(proxy: str) -> str:
    """Return a proxy's URL with a scheme and a percent-encoded login.

    Libraries quote a URL that they cannot parse in their errors, so a URL with an invalid address loses its login.
    """
    scheme = match[0] if (match := _SCHEME.match(proxy)) else "http://"
    login, _, address = proxy.removeprefix(scheme).rpartition("@")
    if not login or not _is_valid(scheme + address):
        return scheme + address
    encoded = ":".join(quote(unquote(part), safe="") for part in login.split(":", 1))
    return f"{scheme}{encoded}@{address}"


def _is_valid(url: str) -> bool:
    try:
        return bool(URL(url).host)
    except ValueError:
        return False
