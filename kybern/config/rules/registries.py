"""The rules of the setting `registries`. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping

from kybern.api.syntax import names
from kybern.config.models import ImageRegistry

ANY_REGISTRY = "*"
MAX_MIRRORS = 8
_HOST = r"(?:[a-z0-9](?:[a-z0-9.-]{0,251}[a-z0-9])?|\[[0-9a-f:]+\])(?::(?P<port>[0-9]{1,5}))?"
_REGISTRY = re.compile(_HOST)
_MIRROR = re.compile(rf"https?://{_HOST}(?:/[A-Za-z0-9._-]+)*/?")
_DOCKER_HUB_ALIASES = ("index.docker.io", "registry-1.docker.io")


def check_registries(field: str, registries: Mapping[str, ImageRegistry]) -> None:
    """Check hosts, mirrors and the names of Secrets.

    Raises:
        ValueError: naming the field and the rule.
    """
    for host, registry in registries.items():
        if host in _DOCKER_HUB_ALIASES:
            raise ValueError(f"{field}: write docker.io for {host}, as images do")
        if host != ANY_REGISTRY and not _matches(_REGISTRY, host):
            raise ValueError(f"{field}: {host!r} is not a registry: write HOST or HOST:PORT in lower case, or *")
        if len(registry.mirrors) > MAX_MIRRORS:
            raise ValueError(f"{field}[{host}].mirrors: there may be at most {MAX_MIRRORS}")
        for index, mirror in enumerate(registry.mirrors):
            # The URL is not quoted: it may hold a password.
            if not _matches(_MIRROR, mirror):
                rule = "must be http(s)://HOST[:PORT][/PATH], with the host in lower case and without a login"
                raise ValueError(f"{field}[{host}].mirrors[{index}]: {rule}")
        for key, secret in (("ca_secret", registry.ca_secret), ("pull_secret", registry.pull_secret)):
            if secret and host == ANY_REGISTRY:
                raise ValueError(f"{field}[*].{key}: * has only mirrors; name the registry or the mirror")
            if secret and names.subdomain(secret):
                raise ValueError(f"{field}[{host}].{key}: must be the name of a Secret in kube-system")


def _matches(pattern: re.Pattern[str], text: str) -> bool:
    match = pattern.fullmatch(text)
    return match is not None and 0 < int(match["port"] or 1) <= 65535
