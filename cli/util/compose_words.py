"""Names objects as a Compose file does: `volume rows` for `persistentvolumeclaim/rows`. Pure.

The plans name objects by their kinds, as the history, the dry run's fields and `--verbose` need them.
"""

from __future__ import annotations

import re

_WORDS = {
    **dict.fromkeys(("deployment", "statefulset", "daemonset", "job"), ""),
    "cronjob": "task ",
    "persistentvolumeclaim": "volume ",
    "ingress": "site ",
    "service": "address ",
    "secret": "secret ",
    "configmap": "config ",
    "networkpolicy": "network rule ",
}
# A command stands between backticks, and stays as it is.
_OBJECT = re.compile(rf"`[^`\n]*`|(?<![^\s(])(?P<kind>{'|'.join(_WORDS)})/(?P<name>[a-z0-9][a-z0-9.-]*)(?![\w/])")
_OF_PORTS = re.compile(r"(?P<service>.+)-(?:published|localhost|any-port)")
# Objects that come and go with a service, and that its file does not name.
_ROUTINE = re.compile(
    r"(?:(?:secret|configmap|networkpolicy|service)/|persistentvolumeclaim/files-)(?P<name>\S+) "
    r"(?:would be )?(?:created|removed|unchanged)(?: \(.*\))?"
)
# The masters' findings speak of pods and nodes. Only phrases are replaced, because `node` may be a service's name.
_PHRASES = {
    "readiness probe": "health check",
    "The probe": "The health check",
    "No node can run the pod": "No server can run it",
    "The pod can": "It can",
    "The pod's": "Its",
    "its anti-affinity": "its placement",
    "every node that has such a pod": "every server that has such a container",
    "on node": "on server",
    "from node": "from server",
    "on another node": "on another server",
    "Bring the node": "Bring the server",
    "Uncordon the node": "Open the server for containers again",
}
# What a program has written stands between quotes, and stays as it is.
_PHRASE = re.compile(rf'"[^"]*"|`[^`]*`|\b(?:{"|".join(_PHRASES)})(?![\w/-])')


def is_routine(step: str) -> bool:
    """Whether a step is about an object that only goes along with a service."""
    return (match := _ROUTINE.fullmatch(step)) is not None and not _is_of_ports(step, match["name"])


def _is_of_ports(text: str, name: str) -> bool:
    return text.startswith("service/") and _OF_PORTS.fullmatch(name) is not None


def without_kinds(text: str) -> str:
    """Return a message in which objects have the words of a Compose file."""

    def reworded(match: re.Match[str]) -> str:
        if not match["kind"]:
            return match[0]
        if match["kind"] == "service" and (ports := _OF_PORTS.fullmatch(match["name"])):
            return f"ports of {ports['service']}"
        return _WORDS[match["kind"]] + match["name"]

    return _OBJECT.sub(reworded, text)


def without_pods(sentence: str) -> str:
    """Return a sentence of a finding with the words of a Compose file."""
    return _PHRASE.sub(lambda match: _PHRASES.get(match[0], match[0]), sentence)
