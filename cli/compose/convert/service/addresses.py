"""Warns the services whose settings rely on the addresses of a Docker network. Pure.

docs/design/compose.md says why a pod cannot have such addresses.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from cli.compose.convert.service.config_objects import content_of
from cli.compose.convert.service.pod_builder import PodBuilder
from cli.compose.notes import Inherited

# Settings of PostgreSQL, dnsmasq and Postfix that admit only the clients in an interface's subnet.
_OWN_SUBNET = re.compile(r"\bsamenet\b|(?:^|--)local-service\b|mynetworks_style ?= ?subnet")
# Settings of Redis, Valkey, Galera and Cassandra whose members know each other by address.
_PEERS = re.compile(
    r"(?:redis|valkey|-)-sentinel\b|sentinel monitor|cluster-enabled yes|gcomm://|CASSANDRA_SEEDS|seed_provider"
)


def note_reliance(pod: PodBuilder, *, has_dnsrr: bool) -> None:
    """Add notes about a service's settings that rely on Docker's addresses. Call it once its files are mounted.

    `has_dnsrr` says whether any service of the project has `endpoint_mode: dnsrr`.
    """
    if "hostNetwork" in pod.spec:
        return
    lines = [line.partition("#")[0].strip() for text in _settings(pod) for line in text.splitlines()]
    if setting := _first(_OWN_SUBNET, lines):
        text = f"`{setting}` admits no other service, because a pod is alone in its subnet"
        pod.note("networks", Inherited(f"{text}; name the pods' range instead, by default 10.244.0.0/16"))
    if not has_dnsrr and (setting := _first(_PEERS, lines)):
        text = f"with `{setting}`, each server counts twice, because its name has another address than its pod"
        pod.note("networks", Inherited(f"{text}; give the servers `deploy: {{endpoint_mode: dnsrr}}`"))


def _first(pattern: re.Pattern[str], lines: list[str]) -> str:
    return next((match[0] for line in lines if (match := pattern.search(line))), "")


def _settings(pod: PodBuilder) -> Iterator[str]:
    """Yield the texts that may hold a service's settings: image and command, variables, and small mounted files."""
    container = pod.container
    yield " ".join((container["image"], *container.get("command", ()), *container.get("args", ())))
    yield from (f"{name}={value}" for name, value in pod.variables.items())
    for volume in pod.spec.get("volumes", ()):
        for kind, field, key in (("ConfigMap", "configMap", "name"), ("Secret", "secret", "secretName")):
            document = pod.building.objects.get((kind, volume.get(field, {}).get(key, "")), {})
            for name in document.get("data", ()):
                yield (content_of(document, name) or b"").decode(errors="replace")
