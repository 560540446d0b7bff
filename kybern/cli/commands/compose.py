"""`kybern apply --compose` and `kybern delete --compose`: deploy and remove a Compose project."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Annotated, Literal

import typer

from kybern.admin.host.paths import CONFIG_DIR
from kybern.cli.util.kubeconfig import ContextOption, KubeconfigOption, load_access
from kybern.cli.util.options import ReadOnlyFolderOption
from kybern.errors import UserError

ComposeOption = Annotated[
    list[Path] | None,
    typer.Option(
        "--compose", "-f", metavar="FILE", help="A Compose file, or its folder. Later files override earlier ones."
    ),
]
ProjectOption = Annotated[str, typer.Option("--project-name", "-p", help="Default: `name:`, or the file's folder.")]
TargetNamespaceOption = Annotated[str, typer.Option("--namespace", "-n", help="Default: the project's name.")]
ProfileOption = Annotated[
    list[str] | None, typer.Option("--profile", help="Also include the services of this profile.")
]
EnvFileOption = Annotated[
    list[Path] | None, typer.Option("--env-file", help="Variables. Default: .env beside the file.")
]


def apply(
    compose: ComposeOption = None,
    project_name: ProjectOption = "",
    namespace: TargetNamespaceOption = "",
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
    skip_mount: Annotated[
        list[str] | None,
        typer.Option("--skip-mount", metavar="PATH", help="Run without this file or folder of the host."),
    ] = None,
    volume_size: Annotated[str, typer.Option("--volume-size", help="Default size of volumes.")] = "10Gi",
    no_build: Annotated[
        bool, typer.Option("--no-build", help="Build nothing: run what `image:` names, or what was pushed last.")
    ] = False,
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Run a Compose file on the cluster, and report what could not be converted.

    Services become Deployments, StatefulSets or Jobs, and keep their DNS names. Those with `build:` are built
    with the local Docker and pushed into the cluster. Applying a file again updates only what has changed.

    kybern apply --compose compose.yaml · kybern apply --compose . -o yaml > manifests.yaml
    """
    # Imported here because it takes half a second.
    from kybern.admin.compose import building  # noqa: PLC0415
    from kybern.admin.compose.apply import Applier, ApplyOptions, read_mounted, require_mounts  # noqa: PLC0415
    from kybern.admin.compose.loader.short_syntax import absolute_path  # noqa: PLC0415
    from kybern.admin.compose.service.pod_builder import ConvertOptions  # noqa: PLC0415
    from kybern.cli.util import compose_project  # noqa: PLC0415

    project = compose_project.load_project(compose, project_name, profile, env_file)
    printing = dry_run or output != "table"
    # A host without Docker can still apply a file that names every image.
    named = all(service.get("image") for service in project.services.values())
    build = not no_build and not printing and (building.has_docker() or not named)
    skipped = frozenset(absolute_path(path, project.folder) for path in skip_mount or ())
    settings = ConvertOptions(folders_on, volume_size, build, skipped)
    converted = compose_project.convert_project(project, settings, namespace)
    if not printing and any(workload.binds for workload in converted.workloads):
        read = partial(read_mounted, project=converted.project, namespace=converted.namespace)
        mounted = compose_project.run_with_client(load_access(kubeconfig, context, folder), "reading the volumes", read)
        converted = compose_project.convert_project(project, replace(settings, mounted=mounted), namespace)
    notes = compose_project.format_notes(converted.notes)
    if (strict and not all(note.harmless for note in converted.notes)) or (converted.refused and not printing):
        raise UserError(f"nothing was changed, because not everything can be converted\n{notes}")
    if printing:
        typer.echo(compose_project.format_manifests(converted, "json" if output == "json" else "yaml"), nl=False)
    else:
        options = ApplyOptions(prune=prune, force=force_conflicts, timeout=wait)
        access = load_access(kubeconfig, context, folder)
        if converted.builds:
            # The applier checks this too, but only after the builds, which may take minutes.
            require_mounts(converted)
        building.build_images(converted.builds, typer.echo)
        compose_project.run_with_client(
            access, f"applying {converted.project}", Applier(converted, options, typer.echo)
        )
    if notes:
        typer.echo(notes, err=True)


def delete(
    compose: ComposeOption = None,
    project_name: ProjectOption = "",
    namespace: TargetNamespaceOption = "",
    volumes: Annotated[bool, typer.Option("--volumes", "-v", help="Remove the volumes too, with all data.")] = False,
    context: ContextOption = "",
    kubeconfig: KubeconfigOption = None,
    folder: ReadOnlyFolderOption = CONFIG_DIR,
) -> None:
    """Remove what `kybern apply --compose` created, except for volumes.

    kybern delete --compose compose.yaml · kybern delete --project-name shop --volumes
    """
    from kybern.admin.compose.apply import delete_project  # noqa: PLC0415
    from kybern.admin.compose.service.volumes import external_objects  # noqa: PLC0415
    from kybern.cli.util import compose_project  # noqa: PLC0415 - as above

    project = None if project_name and not compose else compose_project.load_project(compose, project_name, ["*"], None)
    name = project_name if project is None else project.name
    external = set() if project is None else external_objects(project)
    access = load_access(kubeconfig, context, folder)

    compose_project.run_with_client(
        access,
        f"removing {name}",
        lambda client: delete_project(
            client, name, namespace or name, volumes=volumes, report=typer.echo, external=external
        ),
    )
