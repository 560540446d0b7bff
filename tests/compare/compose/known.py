"""The known differences from Compose. `python -m tests.compare.compose.known` writes them into the manual."""

from __future__ import annotations

import functools
import json
import re
from pathlib import Path

import msgspec
import yaml

from kybern.document import Document
from tests.compare.compose.generator import Generated

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "compose-differences.md"
_HEADER = "| subject | with Compose | with Kybern |\n|---|---|---|\n"


class Known(msgspec.Struct, forbid_unknown_fields=True, frozen=True):
    """An entry of differences.yaml, which describes the fields."""

    subject: str
    compose: str
    kybern: str
    line: str
    service: str = ""
    project: str = ""
    peer: str = ""
    diverges: bool = False
    endless: bool = False


@functools.cache
def entries() -> tuple[Known, ...]:
    """All entries."""
    return msgspec.convert(yaml.safe_load(Path(__file__).with_name("differences.yaml").read_text()), tuple[Known, ...])


def explanation(line: str, project: Generated) -> Known | None:
    """The entry that covers a line `STEP.SERVICE.FACT: KYBERN != COMPOSE`."""
    service, whole = json.dumps(project.services.get(line.split(".")[1], {})), json.dumps(project.document)
    matching = (entry for entry in entries() if re.search(entry.line, line))
    peer = json.dumps(_peer(line, project))
    matching = (entry for entry in matching if re.search(entry.peer, peer))
    return next((e for e in matching if re.search(e.service, service) and re.search(e.project, whole)), None)


def _peer(line: str, project: Generated) -> Document:
    """The service that a line with the fact `reaches.HOST` is about. `linked` is a name of the first service."""
    host = line.partition(": ")[0].partition(".reaches.")[2]
    return next((service for name, service in project.services.items() if name in host or host == "linked"), {})


def page() -> str:
    """The page with a current table of differences."""
    rows = dict.fromkeys(f"| {entry.subject} | {entry.compose} | {entry.kybern} |\n" for entry in entries())
    before, _, rest = PAGE.read_text().partition(_HEADER)
    after = rest.partition("\n\n")[2]
    return f"{before}{_HEADER}{''.join(rows)}\n{after}"


if __name__ == "__main__":
    PAGE.write_text(page())
