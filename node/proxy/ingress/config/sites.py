"""Notes in HAProxy's configuration which site a backend serves, and reads that back. Pure.

The note is part of the configuration, so it also holds for one that was loaded after a reboot or by an earlier agent.
"""

from __future__ import annotations

import re

from kybern.sites import Site
from node.proxy.ingress.config.ownership import Source

_WORD = r"[\w.-]*"
_NOTE = rf"# site (\w+) ({_WORD}) ({_WORD}) uid=([!-~]*)"
_NOTED_BACKEND = re.compile(rf"^backend (\S+)\n  {_NOTE}$", re.MULTILINE | re.ASCII)


def note(source: Source, uid: str) -> list[str]:
    """The first line of a backend. There is none for a name that the API would refuse: it could be syntax."""
    line = f"# site {source.kind} {source.key.namespace} {source.key.name} uid={uid}"
    return [line] if re.fullmatch(_NOTE, line, re.ASCII) else []


def sites_in(config: str) -> dict[str, Site]:
    """The site of each backend that has one."""
    return {backend: Site(*site) for backend, *site in _NOTED_BACKEND.findall(config)}
