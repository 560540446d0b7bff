"""The parsers of tenants' text that a simulated cluster does not reach: those of backups, proxies and nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import cache, partial
from unittest.mock import MagicMock

import msgspec

from kybern.api.records.backups import recovery, volume_backups, volume_transfers
from kybern.api.records.ingress import ingress_annotations
from kybern.api.records.ingress.host_ownership import MAX_PATH_LENGTH, reservations_of
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.api.records.nodes import pull_faults, volume_faults
from kybern.api.types import Pod
from kybern.backups.errors import BackupError
from kybern.config.rules.volume_backup import schedule_problem
from master.controllers.backups.hooks import hooks_of
from master.controllers.workloads.jobs import plan
from master.migrations import tolerations
from node.network.pods import bandwidth
from node.proxy.ingress.config.annotations import nginx, regexes
from tests.tenants.keys import listed_keys

# All annotations of an object may have 256 KiB.
LARGEST = 255 * 1024
# The beginning of a text, and what it then repeats.
SHAPES = {
    "words": ("", "word "),
    "digits": ("", "9"),
    "nesting": ("", '{"a":'),
    "brackets": ("/", "["),
    "host": ("http://", "a"),
    "list": ("", "1.1.1.1,"),
}
# Without these, the parser does not look at the annotations that belong to them.
_NGINX_SWITCHES = {"enable-cors": "true", "affinity": "cookie", "auth-type": "basic", "auth-url": "http://a.b"}
_NGINX_SWITCHES |= dict.fromkeys(("permanent-redirect", "temporal-redirect"), "http://a.b")


@cache
def text_of(shape: str, length: int) -> str:
    """A text that fits a pattern until its last character, so that the pattern tries all its other ways."""
    start, unit = SHAPES[shape]
    return (start + unit * length)[: length - 1] + "^"


def readers() -> Iterator[tuple[str, int, Callable[[str], object]]]:
    """For each key or field: its name, the length up to which it is parsed, and a function that parses a value."""
    for writer, _, key in listed_keys():
        if writer in ("tenant", "owner", "server") and not key.endswith(("/", ".")):
            yield key, LARGEST, partial(_read_annotation, key)
    for key in _nginx_keys():
        yield key, nginx.MAX_VALUE_LENGTH, partial(_read_ingress, key)
    yield f"{NGINX}allow-list", LARGEST, partial(_read_ingress, f"{NGINX}allow-list")
    yield "the path of an Ingress", MAX_PATH_LENGTH, regexes.is_supported
    yield "a registry's error", LARGEST, pull_faults.of_runtime


def _read_annotation(key: str, text: str) -> None:
    values = {volume_transfers.PAUSE: "true", key: text}
    pod = msgspec.convert({"metadata": {"annotations": values}, "spec": {"containers": [{"name": "main"}]}}, Pod)
    with suppress(BackupError):
        list(hooks_of(pod, "data"))
    with suppress(ValueError):
        bandwidth.for_plugin(values)
    tolerations.last_applied(pod)
    plan.attempt_of(pod)
    reservations_of([pod])
    schedule_problem(values.get(volume_backups.SCHEDULE, "never"))
    volume_transfers.request_of(values)
    volume_transfers.result_of(values)
    volume_backups.last_backup(values)
    recovery.awaited_of(values)
    pull_faults.fault_of(values)
    volume_faults.fault_of(values)


def _read_ingress(key: str, text: str) -> None:
    nginx.parse(_switches() | {key: text}, "default")
    ingress_annotations.options_of({key: text})


def _switches() -> dict[str, str]:
    return {NGINX + name: value for name, value in _NGINX_SWITCHES.items()}


def _nginx_keys() -> list[str]:
    """The keys that the parser asks for. The list of keys has only their prefix."""
    annotations = MagicMock(wraps=_switches())
    annotations.__iter__ = lambda _: iter(_switches())
    annotations.__getitem__ = lambda _, key: _switches()[key]
    nginx.parse(annotations, "default")
    return sorted({call.args[0] for call in annotations.get.call_args_list})
