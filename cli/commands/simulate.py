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

from cli.cluster.host.paths import CONFIG_DIR
from cli.util.kubeconfig import ContextOption, KubeconfigOption, load_access
from cli.util.options import ReadOnlyFolderOption
from cli.util.tables import OutputOption
from kybern.config import yaml_file
from kybern.errors import UserError
from kybern.formats import manifest_yaml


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
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Simulate a change or a failure without touching your cluster.

    Reports which pods moved, how long that took, and which would stay pending and why.
    """
    spec: dict[str, Any] = _read(scenario) if scenario is not None else {"duration": "10m"}
    event: dict[str, Any] = {
        "lose": lose or [],
        "drain": drain or [],
        "apply": [str(path.absolute()) for path in apply or ()],
    }
    if any(event.values()):
        spec["events"] = [{"at": 0, **event}, *(spec.get("events") or ())]
    spec |= {key: value for key, value in (("duration", duration), ("seed", seed)) if value not in ("", None)}
    arguments = [
        "--scenario",
        json.dumps(spec, default=str),
        "--folder",
        str((scenario or Path("x")).absolute().parent),
    ]
    with tempfile.TemporaryDirectory(prefix="kybern-simulate-") as scratch_dir:
        if copy is not None or not spec.get("nodes"):
            file = Path(scratch_dir) / "cluster.json"
            # Imported here because they take half a second.
            from cli.util import cluster_export  # noqa: PLC0415

            if copy is not None:
                cluster_export.from_file(copy, file)
            else:
                cluster_export.from_api(load_access(kubeconfig, context, folder), file)
            arguments += ["--copy", str(file)]
        if output == "json":
            arguments.append("--json")
        result = subprocess.run([sys.executable, "-P", "-m", "master.simulation.main", *arguments], check=False)
    if result.returncode:
        raise typer.Exit(result.returncode)


def _read(path: Path) -> dict[str, Any]:
    try:
        yaml_file.check(data := path.read_bytes())
        document = manifest_yaml.load(data)
    except (OSError, ValueError, yaml.YAMLError) as error:
        raise UserError(f"cannot read {path}: {' '.join(str(error).split())}") from error
    if not isinstance(document, dict):
        raise UserError(f"{path} is not a scenario: it must be a mapping, such as `nodes: [{{count: 100}}]`")
    return document
