"""`kybern compose up`, `pull` and `build`."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated

import typer

from cli.util.compose_applying import (
    AllNotesOption,
    AtomicOption,
    BuildOption,
    Choices,
    CopyAgainOption,
    FoldersOnOption,
    ForceOption,
    HttpsOption,
    LeaveBehindOption,
    MountOption,
    NeedlessOption,
    NoBackupOption,
    NoBuildOption,
    NoDataOption,
    NoDepsOption,
    OrphansOption,
    OutputOption,
    PullOption,
    RegistryAuthOption,
    RenameOption,
    RollbackOption,
    RouteLabelsOption,
    ShareOption,
    SkipMountOption,
    StrictOption,
    VolumeSizeOption,
    WithDataOption,
    apply_project,
    print_manifests,
    roll_back,
    warn_of_cancelled,
    with_way_back,
)
from cli.util.compose_selection import (
    GraceOption,
    ServicesArgument,
    WaitOption,
    WaitTimeoutOption,
    selection_of,
)
from cli.util.confirmation import YesOption
from cli.util.quick_import import import_aiohttp
from kybern.api.wellknown import COMPOSE_VOLUME_SIZE
from kybern.errors import UserError

if TYPE_CHECKING:
    from cli.compose.cluster.objects import ProjectClient
    from cli.compose.load.project import Project
    from cli.util.compose_project import TerminalOutput


def up(
    ctx: typer.Context,
    services: ServicesArgument = None,
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Return instead of showing the logs.")] = False,
    wait: WaitOption = False,
    wait_timeout: WaitTimeoutOption = 300.0,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show what would change; change nothing.")] = False,
    output: OutputOption = "table",
    remove_orphans: OrphansOption = False,
    no_deps: NoDepsOption = False,
    build: BuildOption = False,
    no_build: NoBuildOption = False,
    pull: PullOption = "policy",
    with_registry_auth: RegistryAuthOption = False,
    force_recreate: Annotated[bool, typer.Option("--force-recreate", help="Replace unchanged pods too.")] = False,
    recreate_deps: Annotated[
        bool, typer.Option("--always-recreate-deps", help="As --force-recreate, for the dependencies too.")
    ] = False,
    renew: Annotated[
        bool,
        typer.Option("--renew-anon-volumes", "-V", help="As --force-recreate, and delete the anonymous volumes first."),
    ] = False,
    no_recreate: Annotated[bool, typer.Option("--no-recreate", help="Leave existing services as they are.")] = False,
    no_start: Annotated[
        bool, typer.Option("--no-start", help="Prepare images and volumes, and leave all services as they are.")
    ] = False,
    scale: Annotated[
        list[str] | None, typer.Option(metavar="SERVICE=NUMBER", help="Takes the place of the file's replicas.")
    ] = None,
    rollback: RollbackOption = False,
    to: Annotated[
        int | None, typer.Option(min=0, metavar="NUMBER", help="With --rollback: the deploy in `history` to return to.")
    ] = None,
    with_data: WithDataOption = False,
    atomic: AtomicOption = False,
    no_backup: NoBackupOption = False,
    strict: StrictOption = False,
    force_conflicts: ForceOption = False,
    rename: RenameOption = None,
    rename_from: Annotated[
        str | None,
        typer.Option(
            metavar="PROJECT", help="The project's old name. That stops, and hands over its data, hosts and ports."
        ),
    ] = None,
    copy_from: Annotated[
        str | None,
        typer.Option(metavar="PROJECT", help="Make this a staging copy of that project, or replace the copy's data."),
    ] = None,
    leave_behind: LeaveBehindOption = None,
    share: ShareOption = None,
    copy_again: CopyAgainOption = None,
    all_notes: AllNotesOption = False,
    mount: MountOption = None,
    https: HttpsOption = None,
    route_labels: RouteLabelsOption = None,
    no_data: NoDataOption = False,
    folders_on: FoldersOnOption = "",
    skip_mount: SkipMountOption = None,
    volume_size: VolumeSizeOption = COMPOSE_VOLUME_SIZE,
    attach: Annotated[list[str] | None, typer.Option(metavar="SERVICE", help="Show only these logs.")] = None,
    no_attach: Annotated[list[str] | None, typer.Option(metavar="SERVICE", help="Do not show these logs.")] = None,
    attach_dependencies: Annotated[
        bool, typer.Option("--attach-dependencies", help="Show the logs of the dependencies too.")
    ] = False,
    on_exit: Annotated[
        bool, typer.Option("--abort-on-container-exit", help="Stop the services when a container ends.")
    ] = False,
    on_failure: Annotated[
        bool, typer.Option("--abort-on-container-failure", help="Stop the services when a container fails.")
    ] = False,
    exit_code_from: Annotated[
        str, typer.Option(metavar="SERVICE", help="Stop when a container ends, and exit with this service's code.")
    ] = "",
    timeout: GraceOption = None,
    timestamps: Annotated[bool, typer.Option("--timestamps", help="Show when each line was written.")] = False,
    no_log_prefix: Annotated[bool, typer.Option("--no-log-prefix", help="Do not name the pod in each line.")] = False,
    no_color: Annotated[bool, typer.Option("--no-color", help="Use no colours.")] = False,
    _needless: NeedlessOption = False,
    _yes: YesOption = False,
) -> None:
    """Create, update and start services, with their data, and report what could not be converted.

    Services become Deployments, StatefulSets or Jobs, and keep their DNS names. Those with `build:` are built
    with the local Docker and pushed into the cluster. Data folders and Docker's volumes are copied once, so stop the
    project in Docker first. Only what has changed is updated.

    Without -d or --wait it shows the logs, and Ctrl-C stops the services.
    """
    selection, names = selection_of(ctx), services or ()
    import_aiohttp()
    # Imported here because it takes half a second.
    from cli.compose.cluster import parents  # noqa: PLC0415
    from cli.compose.draft import renames  # noqa: PLC0415
    from cli.compose.draft.options import Consent  # noqa: PLC0415
    from cli.compose.verbs import attached, exit_code, service_selection  # noqa: PLC0415
    from cli.compose.verbs.up import ApplyOptions, Recreate  # noqa: PLC0415
    from cli.util import compose_logs, compose_project  # noqa: PLC0415

    is_detached = detach or wait or atomic
    _exclusive("--no-recreate", no_recreate, "--force-recreate", force_recreate or recreate_deps)
    _exclusive("-d or --wait", is_detached, "--attach", bool(attach) or attach_dependencies)
    _exclusive("-d or --wait", is_detached, "--abort-on-container-exit", on_exit or on_failure or bool(exit_code_from))
    _exclusive("--rollback", rollback, "services, --scale or --no-start", bool(names or scale or no_start))
    _exclusive(
        "--renew-anon-volumes", renew, "--no-recreate, --no-start or --rollback", no_recreate or no_start or rollback
    )
    _exclusive("--with-registry-auth", with_registry_auth, "--rollback or -o", rollback or output != "table")
    _exclusive("-o", output != "table", "services", bool(names))
    _exclusive("--rename-from", rename_from is not None, "--copy-from", copy_from is not None)
    parent = rename_from if copy_from is None else copy_from
    _exclusive(
        "--rename-from or --copy-from",
        parent is not None,
        "services, -o, -V, --rollback, --atomic, --no-start or --no-recreate",
        any((names, output != "table", renew, rollback, atomic, no_start, no_recreate)),
    )
    for_new_pods = {"--force-recreate": force_recreate, "--always-recreate-deps": recreate_deps, "--wait": wait}
    warn_of_cancelled("--no-data", no_data, {"--copy-again": bool(copy_again)})
    warn_of_cancelled("--no-deps", no_deps and bool(names), {"--always-recreate-deps": recreate_deps})
    warn_of_cancelled("--no-start", no_start, for_new_pods | {"--atomic": atomic, "--scale": bool(scale)})
    warn_of_cancelled("--rollback", rollback, {"--build": build, "--pull": pull != "policy"})
    if is_detached and timeout is not None:
        typer.echo("warning: --timeout has no effect: replaced containers get their `stop_grace_period`", err=True)
    with compose_project.user_errors():
        pairs = renames.parse_flags(rename or ())
    options = ApplyOptions(
        prune=remove_orphans,
        force=force_conflicts,
        timeout=wait_timeout or 300.0,
        strict=strict,
        dry_run=dry_run or selection.dry_run,
        wait=wait,
        with_data=not no_data,
        renames=pairs,
        consent=Consent(leave_behind or (), share or (), copy_again or ()),
        services=names,
        with_dependencies=not no_deps,
        recreate=Recreate.ALWAYS if force_recreate or renew else Recreate.NEVER if no_recreate else Recreate.CHANGED,
        renews_volumes=renew,
        pull="" if pull == "policy" else pull,
        with_registry_auth=with_registry_auth,
        to=to,
        parent=None if parent is None else parents.parse_flag(parent, is_copy=copy_from is not None),
        choices=[f"--scale={word}" for word in scale or ()],
    )
    options = with_way_back(options, rollback=rollback, with_data=with_data, atomic=atomic, no_backup=no_backup)
    choices = Choices(
        mount or (), skip_mount or (), folders_on, https or (), route_labels, volume_size, no_build, build
    )
    if rollback:
        roll_back(selection, options, choices, output, all_notes=all_notes)
        return
    with compose_project.user_errors():
        project = service_selection.scaled(selection.project(names), scale or ())
    started = (
        list(names) if no_deps and names else service_selection.with_dependencies(project, names or project.services)
    )
    for name in (*(attach or ()), *(no_attach or ()), *filter(None, [exit_code_from])):
        if name not in started:
            raise UserError(f"{name} is not among the services that this command starts")
    if exit_code_from:
        project = exit_code.make_job(project, exit_code_from)
    if on_exit or on_failure or exit_code_from:
        # Their end decides the command's exit code, so they run once: now, and not again after a failure.
        awaited = [exit_code_from] if exit_code_from else list(names) or service_selection.possible_tests(project)
        choices, options = replace(choices, run_once=awaited), replace(options, rerun=awaited)
    if output != "table":
        print_manifests(selection, project, options, choices, output)
        return
    options = replace(options, idle=started if no_start else (), publishes_idle=True)
    if recreate_deps:
        # A service is replaced with its dependencies, also if it has not changed itself.
        options = replace(options, services=started if names else (), recreate=Recreate.ALWAYS)
    stays = not (is_detached or no_start or options.dry_run)
    ending = attached.Ending(
        started,
        on_exit or bool(exit_code_from),
        on_failure,
        exit_code_from,
        names,
        service_selection.awaited_tasks(project, started),
    )
    if stays:
        ending = selection.act(project.name, lambda client, _: ending.from_now(client))
    apply_project(selection, project, options, choices, all_notes=all_notes)
    if stays:
        shown = _attached(project, attach, started if attach_dependencies or not names else names, no_attach or ())
        coloured = sys.stdout.isatty() and not no_color
        printer = compose_logs.ServicePrinter(timestamps=timestamps, coloured=coloured, prefix=not no_log_prefix)
        code = selection.act(
            project.name, lambda client, out: compose_logs.stay(client, out, project, shown, ending, printer, timeout)
        )
        raise typer.Exit(code)


def _attached(
    project: Project, named: Sequence[str] | None, usual: Sequence[str], left_out: Sequence[str]
) -> list[str]:
    """Return the services whose logs are shown."""
    shown = named or [name for name in usual if project.services[name].get("attach") is not False]
    return [name for name in shown if name not in left_out]


def pull_images(
    ctx: typer.Context,
    services: ServicesArgument = None,
    include_deps: Annotated[bool, typer.Option("--include-deps", help="Also pull for the dependencies.")] = False,
    ignore_failures: Annotated[
        bool, typer.Option("--ignore-pull-failures", help="Pull what can be pulled, and warn of the rest.")
    ] = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Print only warnings and errors.")] = False,
    ignore_buildable: Annotated[
        bool, typer.Option("--ignore-buildable", help="Leave out services with `build:`.")
    ] = False,
    with_registry_auth: RegistryAuthOption = False,
    # The nodes set the pace.
    _needless: Annotated[bool, typer.Option("--parallel", "--no-parallel", hidden=True)] = False,
) -> None:
    """Look up what the services' tags stand for, and have the next `up` use those images.

    No running service changes. A service with `build:` whose `image:` is pulled runs that until `build` or
    `up --build`.
    """
    selection = selection_of(ctx, changes=True)
    project = selection.project(services or ())
    from cli.compose.convert.service.build import may_be_published  # noqa: PLC0415
    from cli.compose.verbs import run_command, service_selection  # noqa: PLC0415
    from cli.compose.verbs.up import Applier, ApplyOptions  # noqa: PLC0415 - slow

    names = list(services or project.services)
    names = service_selection.with_dependencies(project, names) if include_deps else names
    buildable = [name for name in names if may_be_published(project.services[name])]
    names = [name for name in names if name not in buildable]
    # One pull records all of its images or none.
    groups = [[name] for name in names] if ignore_failures or not names else [names]
    groups += [] if ignore_buildable else [[name] for name in buildable]

    async def work(client: ProjectClient, output: TerminalOutput) -> None:
        for group in groups:
            can_build = group[0] in buildable
            settings = Choices(no_build=can_build).settings(project)
            options = ApplyOptions(services=group, with_registry_auth=with_registry_auth)
            applier = Applier(client, options, run_command.Steps(output, quiet=quiet))
            try:
                await applier.pull(project, settings, selection.namespace)
            except UserError as error:
                if not (ignore_failures or can_build):
                    raise
                output.line(f"warning: {group[0]} is not pulled: {error}")

    selection.act(project.name, work)


def build(
    ctx: typer.Context,
    services: ServicesArgument = None,
    no_cache: Annotated[bool, typer.Option("--no-cache", help="Run every step again.")] = False,
    pull: Annotated[bool, typer.Option("--pull", help="Look for newer base images.")] = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Do not show the steps.")] = False,
    _needless: Annotated[bool, typer.Option("--parallel", "--force-rm", hidden=True)] = False,
) -> None:
    """Build the services' images with the local Docker.

    The next `up` or `run` finds them in Docker's cache, and pushes them into the cluster.
    """
    selection = selection_of(ctx, changes=True)
    project = selection.project(services or ())
    from cli.compose.convert.conversion import convert  # noqa: PLC0415
    from cli.compose.convert.service.build import may_be_published  # noqa: PLC0415
    from cli.compose.convert.service.pod_builder import ConvertOptions  # noqa: PLC0415
    from cli.compose.images import docker_builds, platforms  # noqa: PLC0415 - slow
    from cli.compose.images.inspection import processors_of  # noqa: PLC0415
    from cli.compose.verbs import service_selection  # noqa: PLC0415
    from cli.compose.verbs.up import forget_pulled  # noqa: PLC0415
    from cli.util.compose_project import user_errors  # noqa: PLC0415

    with user_errors():
        converted = convert(project, ConvertOptions(build=True), selection.namespace)
    processors = platforms.Processors()
    if selection.has_cluster and converted.builds:
        try:
            processors = selection.act(project.name, lambda client, _: processors_of(client))
        except UserError as error:
            typer.echo(f"warning: the images may not suit the nodes, which cannot be asked: {error}", err=True)
    builds = {each.service: each for each in platforms.builds_for(converted, processors)}
    needed = service_selection.reachable(services or builds, lambda name: builds[name].after if name in builds else ())
    flags = [flag for flag, is_given in (("--no-cache", no_cache), ("--pull", pull), ("--quiet", quiet)) if is_given]
    chosen = [replace(each, arguments=(*flags, *each.arguments)) for name, each in builds.items() if name in needed]
    docker_builds.build_images(chosen, lambda line: None if quiet else typer.echo(line))
    definitions = (project.services[each.service] for each in chosen)
    if (
        tags := [str(each["image"]).strip() for each in definitions if may_be_published(each)]
    ) and selection.has_cluster:
        selection.act(project.name, lambda client, output: forget_pulled(client, tags, output))


def _exclusive(option: str, is_given: bool, other: str, is_other_given: bool) -> None:
    if is_given and is_other_given:
        raise UserError(f"{option} cannot be combined with {other}")
