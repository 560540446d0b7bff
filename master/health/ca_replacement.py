"""The findings about a replacement of the CAs that is not complete."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from pathlib import Path

from kybern import reasons
from kybern.api import resources
from kybern.api.types import Node
from kybern.api.types.base import decode
from kybern.bootstrap import ca_replacement
from kybern.bootstrap.ca_replacement import COMMAND, Replacement, Stage
from kybern.findings import Finding, Next, Ref, Severity
from master.storage.lookup import Lookup


async def check_replacement(pki_folder: Path, lookup: Lookup) -> list[Finding]:
    """Read this master's record of a CA replacement, and return a finding if the replacement is incomplete.

    Raises:
        UserError: when the record cannot be read.
    """
    if (replacement := await asyncio.to_thread(ca_replacement.read, pki_folder)) is None:
        return []
    entries = {name: lookup.cached(resources.NODES, "", name) for name in replacement.left_behind}
    ready = {name: decode(entry.raw, Node).ready for name, entry in entries.items() if entry is not None}
    return replacement_findings(replacement, ready)


def replacement_findings(replacement: Replacement, ready: Mapping[str, bool]) -> list[Finding]:
    """Return a warning if the CA replacement is unfinished or some nodes have missed it. Pure.

    `ready` maps the name of each Node that the replacement skipped to whether the Node is ready.
    """
    if replacement.stage is not Stage.FINISHED:
        cause = (
            "The replacement of the CAs has not finished. Until it has, old credentials may still work, "
            "no machine can join, and no certificate is renewed."
        )
        step = Next("Unless this command is still running, run it again where the cluster file is", COMMAND)
    elif waiting := replacement.waiting_nodes(ready):
        cause = f"These nodes have missed the replacement of the CAs, and still trust the old CA: {', '.join(waiting)}."
        step = Next("When they are on again, run this where the cluster file is", COMMAND)
    else:
        return []
    return [Finding(reasons.CA_REPLACEMENT_UNFINISHED, cause, step, Ref("CA", "ca.crt"), severity=Severity.WARNING)]
