"""`kybern apply --compose` and `kybern delete --compose`: deploy and remove a Compose project."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

import typer

from kybern.cli.api import ContextOption, KubeconfigOption, access_of
from kybern.cli.errors import CliError
from kybern.cli.options import ETC, LookedAtOption

ComposeOption = Annotated[
    list[Path] | None,
    typer.Option(
        "--compose", "-f", metavar="FILE", help="A Compose file, or its folder. Later files override earlier ones."
    ),
]
ProjectOption = Annotated[str, typer.Option("--project-name", "-p", help="Default: `name:`, or the file's folder.")]
IntoOption = Annotated[str, typer.Option("--namespace", "-n", help="Default: the project's name.")]
ProfileOption = Annotated[
    list[str] | None, typer.Option("--profile", help="Also include the services of this profile.")
]
EnvFileOption = Annotated[
    list[Path] | None, typer.Option("--env-file", help="Variables. Default: .env beside the file.")
]


def apply(
    compose: ComposeOption = None,
    project_name: ProjectOption = "",
    namespace: IntoOption = "",
    profile: ProfileOption = None,
    env_file: EnvFileOption = None,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Print the manifests; change nothing.")] = False,
    output: Annotated[
        Literal["table", "yaml", "json"], typer.Option("--output", "-o", help="yaml and json imply --dry-run.")
    ] = "table",
    prune: Annotated[
        bool, typer.Option("--prune", "--remove-orphans", help="Remove services that are no longer in the file.")
    ] = False,
    strict: Annotated[
        bool, typer.Option("--strict", help="Change nothing unless everything can be converted.")
    ] = False,
    force_conflicts: Annotated[
        bool, typer.Option("--force-conflicts", help="Overwrite fields that others have changed.")
    ] = False,
    wait: Annotated[
        float, typer.Option("--timeout", help="Seconds to wait for a service that others depend on.")
    ] = 300.0,
    folders_on: Annotated[
        str, typer.Option("--host-folders-on", metavar="NODE", help="The node that has the bind-mounted folders.")
    ] = "",
    volume_size: Annotated[str, typer.Option("--volume-size", help="Default size of volumes.")] = "10Gi",
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: LookedAtOption = ETC,
) -> None:
    """Run a Compose file on the cluster, and report what could not be converted.

    Services become Deployments, StatefulSets or Jobs, and keep their DNS names. Applying a file again
    updates only what has changed.

    kybern apply --compose compose.yaml · kybern apply --compose . -o yaml > manifests.yaml
    """
    # Imported here because it takes half a second.
    from kybern.cli import manifests  # noqa: PLC0415
    from kybern.cli.composing import Applying, Choices  # noqa: PLC0415

    project = manifests.project(compose, project_name, profile, env_file)
    converted = manifests.converted(project, folders_on, volume_size, namespace)
    notes = manifests.told(converted.notes)
    if strict and converted.notes:
        raise CliError(f"nothing was changed, because not everything can be converted\n{notes}")
    if dry_run or output != "table":
        typer.echo(manifests.written(converted, "json" if output == "json" else "yaml"), nl=False)
    else:
        choices = Choices(prune=prune, force=force_conflicts, patience=wait)
        access = access_of(kubeconfig, context, folder)
        manifests.carry_out(access, f"applying {converted.project}", Applying(converted, choices, typer.echo))
    if notes:
        typer.echo(notes, err=True)


def delete(
    compose: ComposeOption = None,
    project_name: ProjectOption = "",
    namespace: IntoOption = "",
    volumes: Annotated[bool, typer.Option("--volumes", "-v", help="Remove the volumes too, with all data.")] = False,
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: LookedAtOption = ETC,
) -> None:
    """Remove what `kybern apply --compose` created, except for volumes.

    kybern delete --compose compose.yaml · kybern delete --project-name shop --volumes
    """
    from kybern.cli import manifests  # noqa: PLC0415 - as above
    from kybern.cli.composing import removed  # noqa: PLC0415

    named = project_name if project_name and not compose else ""
    name = named or manifests.project(compose, project_name, ["*"], None).name
    access = access_of(kubeconfig, context, folder)

    manifests.carry_out(
        access,
        f"removing {name}",
        lambda client: removed(client, name, namespace or name, volumes=volumes, say=typer.echo),
    )
