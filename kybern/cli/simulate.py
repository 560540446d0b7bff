"""`kybern simulate`: runs what-if scenarios on the real API server, controllers and scheduler in virtual time."""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Annotated, Any

import typer
import yaml

from kybern import manifest_yaml
from kybern.cli.api import ContextOption, KubeconfigOption, access_of
from kybern.cli.errors import CliError
from kybern.cli.options import ETC, LookedAtOption
from kybern.cli.tables import OutputOption


def simulate(
    scenario: Annotated[
        Path | None, typer.Argument(help="A scenario (YAML). Without `nodes:`, it starts from your cluster.")
    ] = None,
    lose: Annotated[
        list[str] | None, typer.Option("--lose", metavar="NODE", help="A node to lose, or zone=NAME for a whole zone.")
    ] = None,
    drain: Annotated[list[str] | None, typer.Option("--drain", metavar="NODE", help="A node to drain.")] = None,
    apply: Annotated[list[Path] | None, typer.Option("--apply", metavar="FILE", help="Manifests to add.")] = None,
    duration: Annotated[str, typer.Option("--for", metavar="TIME", help="Simulated duration, such as 10m or 1h.")] = "",
    seed: Annotated[int | None, typer.Option(help="Random seed: the same seed gives the same result.")] = None,
    copy: Annotated[
        Path | None,
        typer.Option("--from", metavar="FILE", help="Start from a store snapshot or a kubectl List instead."),
    ] = None,
    output: OutputOption = "table",
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: LookedAtOption = ETC,
) -> None:
    """Simulate a change or a failure without touching your cluster.

    Reports which pods moved, how long that took, and which would stay pending and why.

    kybern simulate --lose n1 · kybern simulate --apply new.yaml --for 10m · kybern simulate scenario.yaml -o json
    """
    asked: dict[str, Any] = _read(scenario) if scenario is not None else {"duration": "10m"}
    happening: dict[str, Any] = {
        "lose": lose or [],
        "drain": drain or [],
        "apply": [str(path.absolute()) for path in apply or ()],
    }
    if any(happening.values()):
        asked["events"] = [{"at": 0, **happening}, *(asked.get("events") or ())]
    asked |= {key: value for key, value in (("duration", duration), ("seed", seed)) if value not in ("", None)}
    words = ["--scenario", json.dumps(asked, default=str), "--folder", str((scenario or Path("x")).absolute().parent)]
    with tempfile.TemporaryDirectory(prefix="kybern-simulate-") as place:
        if copy is not None or not asked.get("nodes"):
            file = Path(place) / "cluster.json"
            # Imported here because they take half a second.
            from kybern.cli import copying  # noqa: PLC0415

            if copy is not None:
                copying.from_file(copy, file)
            else:
                copying.from_api(access_of(kubeconfig, context, folder), file)
            words += ["--copy", str(file)]
        if output == "json":
            words.append("--json")
        done = subprocess.run([sys.executable, "-P", "-m", "master.simulation.main", *words], check=False)
    if done.returncode:
        raise typer.Exit(done.returncode)


def _read(path: Path) -> dict[str, Any]:
    try:
        document = manifest_yaml.load(path.read_bytes())
    except (OSError, ValueError, yaml.YAMLError) as error:
        raise CliError(f"cannot read {path}: {' '.join(str(error).split())}") from error
    if not isinstance(document, dict):
        raise CliError(f"{path} is not a scenario: it must be a mapping, such as `nodes: [{{count: 100}}]`")
    return document
