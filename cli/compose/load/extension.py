"""Reads `x-kybern`, the section of a Compose file with Kybern's own settings. Compose ignores keys with `x-`."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from cli.compose.errors import ComposeError
from cli.compose.load import schema
from cli.compose.load.fields import Fields
from cli.compose.load.project import Project, did_you_mean

KEY = schema.KEY


def of_service(project: Project, name: str) -> Fields:
    """Return a fresh `Fields` of a service's `x-kybern`, which is empty if the service has none.

    Raises:
        ComposeError: when it has an unknown key.
    """
    return _read(project.services[name], f"services.{name}", schema.SERVICE, {"a key below `https:`": schema.SITE})


def of_volume(project: Project, name: str) -> Fields:
    """Return the `x-kybern` of a top-level volume, which is empty if the volume has none.

    Raises:
        ComposeError: when it has an unknown key.
    """
    return _read(project.volumes.get(name), f"volumes.{name}", schema.VOLUME, {})


def require_known_keys(
    fields: Fields, known: Collection[str], synonyms: Mapping[str, Collection[str]] | None = None
) -> None:
    """Check a mapping in `x-kybern`, where a misspelt key would otherwise have no effect.

    `synonyms` has, for each suggestion, the wrong keys that get it.

    Raises:
        ComposeError: naming the first unread key that is not in `known`.
    """
    for key in fields.left():
        if key not in known:
            meant = (f"; did you mean {right}?" for right, wrong in (synonyms or {}).items() if key in wrong)
            hint = next(meant, did_you_mean(key, known))
            raise ComposeError(f"{fields.path}.{key} is not one of {', '.join(known)}{hint}")


def _read(
    definition: Mapping[str, object] | None, path: str, known: Collection[str], synonyms: Mapping[str, Collection[str]]
) -> Fields:
    fields = Fields(definition, path).section(KEY)
    require_known_keys(fields, known, synonyms)
    return fields
