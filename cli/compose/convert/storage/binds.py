"""Adds bind mounts to the services' pods, or a blocking note for each that cannot be mounted.

A pod cannot mount a folder of the user's computer. `volumes.py` has collected all services' bind mounts, and
`conversion.py` then calls `mount_all`. That has `bind_decisions.py` decide once for each path, outer folders first,
whether it becomes a claim (`Kind.DATA`), a read-only copy (`Kind.FILES`) or a node's folder (`Kind.NODE`), and then
mounts the result in each service. A note tells the user of each difference, and a blocking note refuses the deploy.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path, PurePosixPath

from cli.compose import naming
from cli.compose.convert.service.pod_builder import ProjectBuilder
from cli.compose.convert.storage import copies, every_node, local_files
from cli.compose.convert.storage.bind_decisions import Source, UnmountableError, is_source_code
from cli.compose.convert.storage.model import Bind, DataFolder, Storage
from cli.compose.errors import ComposeError
from cli.compose.mounted import EVERY_NODE, FOLLOW, Entry, Kind, Location, Record, spellings
from cli.compose.notes import Blocker, DataNote
from kybern.api.records.backups.volume_transfers import new_claim
from kybern.api.wellknown import LABEL_HOSTNAME
from kybern.formats import small_folders
from kybern.formatting import size


def mount_all(building: ProjectBuilder, storage: Storage) -> Record:
    """Add the collected bind mounts to their pods. Returns the record of what each path has become.

    Raises:
        ComposeError: when --mount names a path that no service mounts.
    """
    sources = sorted({bind.source for bind in storage.binds})
    if unused := building.settings.chosen.keys() - set(map(str, sources)):
        raise ComposeError(f"--mount: no service mounts {min(unused)}", "paths are relative to the project's folder")
    decided: dict[Path, Entry] = {}
    for source in sources:
        binds = [bind for bind in storage.binds if bind.source == source]
        inner = [bind.source for bind in storage.binds if bind.writable and source in bind.source.parents]
        try:
            decided[source] = Source(binds, decided, inner).decide()
        except (UnmountableError, OSError) as error:
            for bind in binds:
                _block(bind, error)
    binds = [bind for bind in storage.binds if bind.source in decided]
    binds += _inner_data(binds, decided)
    for bind in binds:
        bind.pod.binds.append(bind.target)
        try:
            _mount(bind, storage, binds, decided)
        except (UnmountableError, OSError) as error:
            _block(bind, error)
    return Record(tuple(decided.values()))


def _shown(bind: Bind) -> str:
    """Return a bind mount's source for a message: as `./PATH` inside the project's folder, otherwise absolute."""
    folder = os.path.normpath(bind.pod.building.project.folder)
    if not bind.source.is_relative_to(folder):
        return str(bind.source)
    return f"./{bind.source.relative_to(folder)}".removesuffix("/.")


def _block(bind: Bind, error: Exception) -> None:
    path = _shown(bind)
    reason = f"{error.filename}: {error.strerror}" if isinstance(error, OSError) else str(error)
    choice = f"'{path}={EVERY_NODE}:PATH'" if every_node.is_global(bind.pod.definition) else f"{path}=NODE:PATH"
    text = f"{path} cannot be mounted: {reason}. Use a node's with --mount {choice}, or --skip-mount {path}"
    if isinstance(error, PermissionError):
        text = f"{path} cannot be read whole: {reason}. {local_files.SUDO_ADVICE}"
    bind.pod.note("volumes", Blocker(text))


def _inner_data(binds: Sequence[Bind], decided: Mapping[Path, Entry]) -> list[Bind]:
    """Return extra mounts for the subfolders of a bind mount that are stored in another claim or on a node.

    Under Docker, a service that mounts `./data` also sees what another service writes to `./data/db`.
    """
    added: list[Bind] = []
    for bind in binds:
        outer = decided[bind.source].location
        present = bind.pod.building.settings.mounted.services.get(bind.pod.label, {})
        taken = {other.target for other in (*binds, *added) if other.pod is bind.pod}
        taken |= {mount["mountPath"] for mount in bind.pod.container.get("volumeMounts", ())}
        for source, entry in decided.items():
            if outer.kind not in (Kind.DATA, Kind.FILES) or bind.source not in source.parents:
                continue
            target = str(PurePosixPath(bind.target, source.relative_to(bind.source)))
            is_elsewhere = entry.location.kind is Kind.NODE or entry.location.claim not in ("", outer.claim)
            would_hide_data = outer.kind is Kind.DATA and present.get(bind.target) == outer and target not in present
            if is_elsewhere and not would_hide_data and target not in taken:
                added.append(Bind(bind.pod, source, target, bind.options))
    return added


def _mount(bind: Bind, storage: Storage, binds: Sequence[Bind], decided: Mapping[Path, Entry]) -> None:
    entry = decided[bind.source]
    match entry.location.kind:
        case Kind.SKIPPED if entry.chosen:
            bind.pod.remark("volumes", f"{_shown(bind)} is not mounted, because of --skip-mount")
        case Kind.SKIPPED:
            bind.pod.note(
                "volumes", f"{_shown(bind)} stays unmounted, as an older Kybern left it; --mount changes that"
            )
        case Kind.NODE:
            _mount_from_node(bind, entry.location)
        case Kind.DATA:
            _mount_data(bind, entry.location, storage)
        case Kind.FILES:
            _mount_files(bind, _mount_points(bind, binds, decided), storage)
            if bind.writable and not entry.chosen:
                path, advice = _shown(bind), _way_to_write(bind, entry)
                bind.pod.note("volumes", f"it cannot write to {path}; {advice}")


def _way_to_write(bind: Bind, entry: Entry) -> str:
    """Return the advice for a writable mount that has become a read-only copy.

    It never suggests `=data` for a folder, which would no longer get the user's edits of its code.
    """
    if entry.is_file:
        return f"if it must, add --mount {_shown(bind)}=data, else `:ro`"
    try:
        with small_folders.opened(None, str(bind.source.resolve()), os.O_DIRECTORY) as root:
            small_folders.files_in(root)
    except OSError:
        return "if it must, mount a volume where it writes, else add `:ro`"
    return f"if it must, add --mount {_shown(bind)}={FOLLOW}, else `:ro`"


def _mount_from_node(bind: Bind, location: Location) -> None:
    pod, node = bind.pod, location.node
    if node != EVERY_NODE:
        node = pod.spec.setdefault("nodeSelector", {}).setdefault(LABEL_HOSTNAME, node)
    elif bind.writable and (pod.definition.get("deploy") or {}).get("mode") != "global":
        raise UnmountableError("without `mode: global` or `:ro`, the service would find other data on each node")
    if node != location.node:
        raise UnmountableError(f"it is on {location.node}, and the service has another folder on {node}")
    volume = {"path": location.path, **({"type": location.path_type} if location.path_type else {})}
    pod.mount(f"host-{naming.label(location.path, 40)}", {"hostPath": volume}, bind.target, **bind.options)
    pod.writes_to_host = pod.writes_to_host or bind.writable
    if bind.writable and location.path_type != "Socket":
        pod.note("volumes", DataNote(f"{location} is not backed up: backups hold volumes, not the folders of nodes"))


def _mount_data(bind: Bind, location: Location, storage: Storage) -> None:
    pod, claim, path = bind.pod, location.claim, _shown(bind)
    settings = pod.building.settings
    pod.building.add_object(new_claim(claim, settings.volume_size))
    pod.writes_to_volume = True
    options = {key: value for key, value in bind.options.items() if key != "mountPropagation"}
    options |= {"subPath": location.path} if location.path else {}
    pod.mount(claim, {"persistentVolumeClaim": {"claimName": claim}}, bind.target, **options)
    if is_source_code(bind):
        text = f"{path} hides the code of each new build at {bind.target}"
        pod.note("volumes", DataNote(f"{text}; if it holds no data, --skip-mount {path} runs the image's code"))
    choice = settings.chosen.get(str(bind.source), "")
    is_chosen = choice or settings.mounted.record.find(spellings(bind.source, pod.building.project.folder))
    every_node.on_one_node(pod, path, claim, "" if is_chosen else f"--mount {path}=data accepts one node")
    if not location.path:
        storage.folders[claim] = DataFolder(bind.source, path, choice, pod.service, bind.target)
    elif choice == FOLLOW:
        raise ComposeError(f"--mount: {path} cannot follow, because it is a file or lies within a writable folder")
    if claim in settings.mounted.claims and claim not in settings.mounted.unfilled:
        if location.path == bind.source.name and os.path.isfile(bind.source):  # noqa: PTH113 - never fails
            pod.note("volumes", DataNote(f"{path} is {location}; changes on this computer do not reach it"))
    elif bind.source.exists():
        # If several mounted paths share a claim, it is filled from the outermost one.
        other = storage.origins.get(claim)
        storage.origins[claim] = min(other, bind.source) if isinstance(other, Path) else bind.source
        pod.note("volumes", DataNote(f"{path} becomes {location}"))
    else:
        pod.note("volumes", f"{path} does not exist here, so {location} starts empty")


def _mount_files(bind: Bind, mount_points: Mapping[str, bool], storage: Storage) -> None:
    if not bind.source.exists():
        raise UnmountableError("each apply copies it, and this computer does not have it")
    tree = local_files.read_tree(bind.source, mount_points)
    if tree is None:
        limit = f"{size(local_files.MAX_TREE_BYTES)} or {local_files.MAX_TREE_ENTRIES} files"
        raise UnmountableError(f"it has more than {limit}; --mount {_shown(bind)}=data copies it once")
    copies.mount(bind, tree, storage)


def _mount_points(outer: Bind, binds: Sequence[Bind], decided: Mapping[Path, Entry]) -> dict[str, bool]:
    """Return the service's other mount points below this mount, as relative paths, each with whether it is a file."""
    pod = outer.pod
    files = {volume["name"] for volume in pod.spec.get("volumes", ()) if volume.keys() & {"configMap", "secret"}}
    targets = {mount["mountPath"]: mount["name"] in files for mount in pod.container.get("volumeMounts", ())}
    for bind in binds:
        if bind.pod is pod and (entry := decided[bind.source]).location.kind is not Kind.SKIPPED:
            targets[bind.target] = entry.is_file
    return {
        str(PurePosixPath(target).relative_to(outer.target)): is_file
        for target, is_file in sorted(targets.items())
        if PurePosixPath(outer.target) in PurePosixPath(target).parents
    }
