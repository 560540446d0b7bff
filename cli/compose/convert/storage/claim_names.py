"""Maps each named volume of a Compose file to its claim. Pure.

Compose identifies a volume by Docker's name for it, which a file can write in several ways. The project's record, a
ConfigMap in the cluster, ties that name to a claim, so the volume keeps its data when the file writes it differently.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

from cli.compose import naming
from cli.compose.load.definitions import declared_name, is_external
from cli.compose.load.project import Project
from cli.compose.mounted import Mounted


def docker_name(project: Project, key: str) -> str:
    """Return the name that Docker Compose gives the volume with this key, even if the file has no such key."""
    definition = project.volumes.get(key)
    return declared_name(key if is_external("volumes", key, definition) else f"{_prefix(project)}{key}", definition)


def is_named(project: Project, key: str) -> bool:
    """Return whether a volume's name does not depend on the project, because it is external or has a `name`."""
    definition = project.volumes[key]
    return is_external("volumes", key, definition) or bool(declared_name("", definition))


def spellings(project: Project, key: str) -> list[str]:
    """Return the claim names that one Docker volume can have: if a file gives only its key, or its full `name`."""
    name = docker_name(project, key)
    return list(dict.fromkeys(map(naming.label, (name.removeprefix(_prefix(project)), name))))


def of_volumes(project: Project, mounted: Mounted) -> dict[str, str]:
    """Return the claim of each named volume, by its key.

    Raises:
        ComposeError: when two volumes would have the same name.
    """
    declared = {key: declared_name(key, definition) for key, definition in project.volumes.items()}
    labels = naming.labels_of(declared.values(), "the volumes")
    names = {key: docker_name(project, key) for key in declared}
    recorded, claims = mounted.record.volumes, {}
    taken = {claim: name for claim, name in recorded.items() if name in names.values()}
    # A volume gets the claim that the record has for it, or else the usual one that is named after it. That name gets a
    # hash if the record has given it to another volume, as after --rename.
    for key, name in names.items():
        usual = labels[declared[key]]
        if own := [claim for claim, holder in taken.items() if holder == name]:
            claims[key] = usual if usual in own else own[0]
        elif usual in taken:
            claims[key] = f"{usual[:41]}-{hashlib.sha256(name.encode()).hexdigest()[:8]}"
        elif usual in mounted.claims:
            claims[key] = usual
        elif name in mounted.of_neighbours:
            claims[key] = mounted.of_neighbours[name]
        else:
            # Records of earlier releases list no volumes, so look for an unassigned claim with another spelling of the
            # name.
            unclaimed = mounted.claims.keys() - recorded.keys() - set(labels.values())
            claims[key] = next((claim for claim in spellings(project, key) if claim in unclaimed), usual)
    return claims


def renamed(project: Project, names: Mapping[str, str]) -> tuple[str, ...]:
    """Return the claims whose names the file alone would not give, as after --rename. `names` is `Record.volumes`."""
    usual = {(claim, docker_name(project, key)) for key, claim in of_volumes(project, Mounted()).items()}
    return tuple(sorted(claim for claim, name in names.items() if claim != name and (claim, name) not in usual))


def compose_name(project: Project) -> str:
    """Return the project's name as Docker Compose spells it, which may differ from our DNS label."""
    return project.variables.get("COMPOSE_PROJECT_NAME", project.name)


def _prefix(project: Project) -> str:
    return f"{compose_name(project)}_"
