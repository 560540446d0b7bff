"""Which credentials of an image pull secret apply to an image, by the kubelet's rules. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from fnmatch import fnmatchcase

from node.runtime.references import Reference

Login = Mapping[str, str]


def matching_logins(logins: Mapping[str, Login], image: Reference) -> list[Login]:
    """The logins, by `host[:port][/path]`, that match an image; the most specific one first."""
    return [logins[key] for key in sorted(logins, reverse=True) if _matches(key, image)]


def _matches(key: str, image: Reference) -> bool:
    """The port is the same, the path is a prefix, and a wildcard stands for no more than one label of the host."""
    server, _, path = key.partition("/")
    (pattern, port), (host, image_port) = _split_port(server), _split_port(image.domain)
    if port != image_port or not image.path.startswith(path):
        return False
    patterns, labels = pattern.split("."), host.split(".")
    if len(patterns) != len(labels) or len(pattern) > 2 * len(host):
        return False
    return all(p == label or ("*" in p and fnmatchcase(label, p)) for p, label in zip(patterns, labels, strict=True))


def _split_port(server: str) -> tuple[str, str]:
    host, colon, port = server.lower().rpartition(":")
    return (host, port) if colon and port.isdecimal() else (server.lower(), "")
