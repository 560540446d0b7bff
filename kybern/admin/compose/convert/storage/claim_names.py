"""Which claim each named volume has. Pure.

Compose knows a volume by Docker's name for it, which a file can spell in several ways. The project's record keeps a
volume with its claim, whatever the spelling.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping

from kybern.admin.compose import naming
from kybern.admin.compose.load.definitions import declared_name, is_external
from kybern.admin.compose.load.project import Project
from kybern.admin.compose.mounted import Mounted


def docker_name(project: Project, key: str) -> str:
    """The name that Compose gives the volume with this key, which the file need not have."""
    definition = project.volumes.get(key)
    return declared_name(key if is_external("volumes", key, definition) else f"{_prefix(project)}{key}", definition)


def is_named(project: Project, key: str) -> bool:
    """Whether the file gives a volume a name that does not depend on the project."""
    definition = project.volumes[key]
    return is_external("volumes", key, definition) or bool(declared_name("", definition))


def spellings(project: Project, key: str) -> list[str]:
    """The claims that the same volume of Docker gets if a file gives only its key, and if a file gives its `name`."""
    name = docker_name(project, key)
    return list(dict.fromkeys(map(naming.label, (name.removeprefix(_prefix(project)), name))))


def of_volumes(project: Project, mounted: Mounted) -> dict[str, str]:
    """The claim of each named volume, by its key.

    Raises:
        ComposeError: when two volumes would have the same name.
    """
    declared = {key: declared_name(key, definition) for key, definition in project.volumes.items()}
    labels = naming.labels_of(declared.values(), "the volumes")
    names = {key: docker_name(project, key) for key in declared}
    recorded, claims = mounted.record.volumes, {}
    taken = {claim: name for claim, name in recorded.items() if name in names.values()}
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
            # The records of earlier releases name no volumes, but the claim's name tells which volume it was made for.
            unclaimed = mounted.claims.keys() - recorded.keys() - set(labels.values())
            claims[key] = next((claim for claim in spellings(project, key) if claim in unclaimed), usual)
    return claims


def renamed(project: Project, names: Mapping[str, str]) -> tuple[str, ...]:
    """The claims that the file would not lead to without the record. `names` is as `Record.volumes`."""
    usual = {(claim, docker_name(project, key)) for key, claim in of_volumes(project, Mounted()).items()}
    return tuple(sorted(claim for claim, name in names.items() if claim != name and (claim, name) not in usual))


def compose_name(project: Project) -> str:
    """The project's name as Compose spells it."""
    return project.variables.get("COMPOSE_PROJECT_NAME", project.name)


def _prefix(project: Project) -> str:
    return f"{compose_name(project)}_"
