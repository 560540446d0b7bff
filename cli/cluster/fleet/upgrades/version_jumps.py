"""Refuses machines and targets whose version is too old for this one. Reads where this installation came from."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Mapping
from importlib import metadata
from pathlib import Path
from urllib.parse import unquote, urlsplit

from cli.cluster.fleet.connection.shell import Shell, on_all
from cli.cluster.fleet.planning import facts
from cli.shared.reporting import Report
from kybern.errors import UserError
from kybern.formatting import several
from kybern.version import PREVIOUS_COMMIT, PREVIOUS_RELEASE, is_too_old


async def gather_checked(shells: Mapping[str, Shell], report: Report | None) -> dict[str, facts.Facts]:
    """Gather the machines' facts. Raises UserError if that fails, or if a member of a cluster is too old."""
    found = dict(zip(shells, await on_all(facts.gather(shell, report) for shell in shells.values()), strict=True))
    refuse_machines({name: each.version for name, each in found.items() if each.is_member})
    return found


def refuse_machines(versions: Mapping[str, str]) -> None:
    """Raise UserError if a machine is too old, with the commands that upgrade it. `versions` is by name."""
    if old := [f"{name} ({version.partition('+')[0]})" for name, version in versions.items() if is_too_old(version)]:
        raise UserError(
            f"nothing was changed, because this kybern needs {PREVIOUS_RELEASE} or later on {several(old)}",
            f"upgrade through {PREVIOUS_RELEASE}:\n"
            f"    pipx run --spec git+{_repository()}@{PREVIOUS_COMMIT} kybern cluster upgrade\n"
            "    kybern cluster upgrade",
        )


def refuse_target(version: str) -> None:
    """Raise UserError if a downgrade would skip a release."""
    if is_too_old(version):
        problem = f"nothing was changed, because a downgrade goes back one release at a time, and not to {version}"
        raise UserError(problem, f"downgrade to {PREVIOUS_RELEASE} (commit {PREVIOUS_COMMIT}), and go on with that")


def _repository() -> str:
    """Return the URL of the git repository from which Kybern was installed (PEP 610), or else a placeholder."""
    with contextlib.suppress(metadata.PackageNotFoundError, LookupError, ValueError):
        origin = json.loads(metadata.distribution("kybern").read_text("direct_url.json") or "")
        url: str = origin["url"]
        if "vcs_info" in origin or Path(unquote(urlsplit(url).path), ".git").exists():
            # The pipx of Debian 12 refuses a URL without a host.
            return url.replace("file:///", "file://localhost/", 1)
    return "file://localhost/PATH/OF/A/CLONE"
