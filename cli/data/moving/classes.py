"""Chooses the target's storage or Ingress class for each class of an export."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from cli.data.moving.folder import Index
from kybern.api.errors import StatusError
from kybern.api.helpers import default_classes
from kybern.api.kinds.storage import STORAGE_CLASSES
from kybern.api.resources import INGRESS_CLASSES, Resource
from kybern.api.types import Object
from kybern.client.objects import ObjectsClient
from kybern.document import Document
from kybern.errors import UserError

# The kinds of classes, each with the annotations that mark its default.
MARKS = {STORAGE_CLASSES: default_classes.STORAGE, INGRESS_CLASSES: default_classes.INGRESS}


@dataclass
class Classes:
    """Maps an export's storage or Ingress classes to those of the target cluster. Pure.

    `given` has the user's choices, from the command line option `option`. `names` are the target's classes, or None if
    the user may not list them. `default` is the target's default class, and `source_default` that of the export's.
    """

    option: str
    given: Mapping[str, str]
    names: Sequence[str] | None
    default: str = ""
    source_default: str = ""
    # The classes that have been mapped to another name so far, by their old name.
    changed: dict[str, str] = field(default_factory=dict)

    def __call__(self, name: str) -> str:
        """Return the target's class for `name`: the user's choice, or the class of the same name.

        Only the source's default becomes the target's default. Any other class was chosen for a reason, such as a site
        for the staff or an encrypted disk. The default is returned by its name, so that the user can give a Helm chart
        the same value. A claim's class cannot change later.

        Raises:
            UserError: when the target has no such class.
        """
        is_default = bool(name) and name == self.source_default
        is_lacking = self.names is not None and name not in self.names
        new = self.given.get(name) or (self.default if is_lacking and is_default else name)
        if self.names is not None and new not in self.names:
            known = f"it has {', '.join(self.names)}" if self.names else "it has none, so create one first"
            problem = (
                f"the target has no class {new or repr(name)}{', and no default' if is_default and not new else ''}"
            )
            hint = f"create it there, or choose one with {self.option} {name}=CLASS; {known}"
            raise UserError(f"nothing was changed: {problem}", hint)
        if new != name:
            self.changed[name] = new
        return new


def default_among(documents: Iterable[Mapping[str, Any]], kind: Resource, built_in: str = "") -> str:
    """Return the class that is marked as the default among a cluster's objects, or else its only one, or "". Pure."""
    classes = [msgspec.convert(each, Object) for each in documents if each["kind"] == kind.kind]
    names = {*(each.name for each in classes), built_in} - {""}
    default = default_classes.default_of(classes, MARKS[kind])
    return default.name if default else names.pop() if len(names) == 1 else ""


async def read(api: ObjectsClient, kind: Resource) -> list[Document] | None:
    """List a cluster's classes of a kind, or return None if the user may not. Raises StatusError."""
    try:
        return list(await api.documents(kind))
    except StatusError as error:
        if error.code != 403:
            raise
        return None


async def of_target(
    api: ObjectsClient, kind: Resource, option: str, given: Mapping[str, str], index: Index, built_in: str = ""
) -> Classes:
    """List the target's classes. `built_in` names one that the target creates on demand. Raises StatusError."""
    if (classes := await read(api, kind)) is None:
        return Classes(option, given, None)
    names = sorted({*(each["metadata"]["name"] for each in classes), built_in} - {""})
    return Classes(
        option, given, names, default_among(classes, kind, built_in), index.default_classes.get(kind.kind, "")
    )
