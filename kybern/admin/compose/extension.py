"""`x-kybern`: what a Compose file says only to Kybern. Compose ignores keys that start with `x-`."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from kybern.admin.compose.errors import ComposeError
from kybern.admin.compose.fields import Fields
from kybern.admin.compose.project import Project, did_you_mean

KEY = "x-kybern"
_SERVICE_KEYS = ("backup", "https", "schedule")
_VOLUME_KEYS = ("class", "size")


def of_service(project: Project, name: str) -> Fields:
    """A service's `x-kybern`, which is empty if the service has none. Each caller gets a copy to take its keys from.

    Raises:
        ComposeError: when it has an unknown key.
    """
    return _read(project.services[name], f"services.{name}", _SERVICE_KEYS)


def of_volume(project: Project, name: str) -> Fields:
    """The `x-kybern` of an entry of the file's `volumes:`, which is empty if there is none.

    Raises:
        ComposeError: when it has an unknown key.
    """
    return _read(project.volumes.get(name), f"volumes.{name}", _VOLUME_KEYS)


def require_known_keys(fields: Fields, known: Collection[str]) -> None:
    """Check a mapping in `x-kybern`, where a misspelt key would otherwise have no effect.

    Raises:
        ComposeError: naming the first unread key that is not in `known`.
    """
    for key in fields.left():
        if key not in known:
            raise ComposeError(f"{fields.path}.{key} is not one of {', '.join(known)}{did_you_mean(key, known)}")


def _read(definition: Mapping[str, object] | None, path: str, known: Collection[str]) -> Fields:
    fields = Fields(definition, path).section(KEY)
    require_known_keys(fields, known)
    return fields
