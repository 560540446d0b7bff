"""What is played, what is seen, and the files that hold both."""

from __future__ import annotations

import lzma
from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

import msgspec
import yaml

Step = dict[str, Any]
# A normalised JSON document for each step.
Result = list[dict[str, Any]]


class Scenario(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """Steps, whose meaning is up to the side that plays them."""

    name: str
    steps: list[Step]
    # The kinds whose order of creations and deletions is compared; of the others, only their number is.
    ordered: list[str] = []
    # When the comparison began, in seconds since 1970. A side on virtual time starts its clock there.
    epoch: int = 0


# Plays scenarios: `side(scenarios, guides, patient)`. A guide is the other side's result. A side on real time may go on
# soon once it agrees with its guide, and waits long while it does not. `patient` asks for longer waits.
Side = Callable[[Sequence[Scenario], Sequence[Result] | None, bool], Awaitable[list[Result]]]


class Record(msgspec.Struct):
    """A scenario with Kubernetes' result."""

    scenario: Scenario
    result: Result


def read(path: Path) -> list[Scenario]:
    """The hand-written scenarios of a YAML file, one in each document."""
    return [msgspec.convert(document, Scenario) for document in yaml.safe_load_all(path.read_text())]


def as_yaml(scenario: Scenario) -> str:
    """A document for `read`."""
    document = msgspec.json.decode(msgspec.json.encode(msgspec.structs.replace(scenario, epoch=0)))
    return yaml.safe_dump(document, sort_keys=False, default_flow_style=None, width=120, explicit_start=True)


def save(path: Path, records: Iterable[Record], preset: int = 9) -> None:
    """Write a recording: lines of JSON, compressed with xz."""
    path.write_bytes(lzma.compress(msgspec.json.Encoder().encode_lines(records), preset=preset))


def load(path: Path) -> list[Record]:
    """Read a recording."""
    return msgspec.json.Decoder(Record).decode_lines(lzma.decompress(path.read_bytes()))
