"""What a kind of object is, for everybody who handles objects without knowing their kind.

A `Resource` names a kind in one API version; its `definition` holds what is particular to the kind: defaults, rules,
first status, columns. The machinery asks these and never compares kinds. Built-in kinds are entries in this package's
modules, one module per API group; custom resources are made at run time. Look kinds up in a `Registry`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Protocol

from kybern.api import names
from kybern.api.errors import Cause

if TYPE_CHECKING:
    from kybern.api.printers.base import Printer
    from kybern.api.schema.node import Schema

Document = dict[str, Any]
Causes = list[Cause]
Rule = Callable[[Mapping[str, Any], Causes], None]
ChangeRule = Callable[[Mapping[str, Any], Mapping[str, Any], Causes], None]

ALL_VERBS = ("create", "delete", "deletecollection", "get", "list", "patch", "update", "watch")


@dataclass(frozen=True, slots=True)
class Part:
    """A part of what is wanted that is changed through a subresource alone, by documents of the whole object."""

    # Gives the next state, so far a copy of the old one, what the client's document has of this part; in place.
    take: Callable[[Document, Mapping[str, Any]], None]
    # The rules of such a change, in place of those for changes of the object.
    validate_change: ChangeRule


@dataclass(frozen=True, slots=True)
class Subresource:
    """A part of an object with a path of its own."""

    name: str
    verbs: tuple[str, ...]
    # Kind of the bodies; the resource's own when empty.
    kind: str = ""
    group: str = ""
    version: str = ""
    part: Part | None = field(default=None, compare=False, repr=False)


STATUS = Subresource("status", ("get", "patch", "update"))
SCALE = Subresource("scale", ("get", "patch", "update"), kind="Scale", group="autoscaling", version="v1")


def proxy(kind: str) -> Subresource:
    """The subresource that passes HTTP requests on; `kind` is that of its options."""
    return Subresource("proxy", ("create", "delete", "get", "patch", "update"), kind=kind)


def _empty(_: Mapping[str, Any]) -> Document:
    return {}


def _change_nothing(*_: Any) -> None:
    """For kinds that have nothing to say."""


@dataclass(frozen=True, slots=True, eq=False)
class Kind:
    """What is particular to a kind. Documents are those of the version that is stored.

    Rules get the document and the list that they add complaints to; rules of changes get the new and the old document.
    """

    # Sets the unset fields that have a default, in place; called on every write, so it is idempotent.
    default: Callable[[Document], None] = _change_nothing
    # Rules for every object, for new ones alone, for changes, and for changes of the status.
    validate: Rule = _change_nothing
    validate_new: Rule = _change_nothing
    validate_change: ChangeRule = _change_nothing
    validate_status: ChangeRule = _change_nothing
    # Rules that may take long, for every state of an object: they get the new document, the old one if there is one,
    # and the most that they may cost (`kybern.api.cel`).
    costly_rules: Callable[[Document, Document | None, int], Causes] | None = None
    # The status of a new object whose status is isolated, None for none. Without it the client's own is kept.
    first_status: Callable[[Mapping[str, Any]], Document | None] | None = _empty
    # Whether annotations may be written along with the status, as clients of the older kinds do.
    status_annotations: bool = True
    # Completes a client's new document from the old one, in place, before it is defaulted.
    carry_over: Callable[[Document, Mapping[str, Any]], None] = _change_nothing
    # What the beginning of its deletion changes in an object, in place.
    begin_deletion: Callable[[Document], None] = _change_nothing
    # Whether a deleted object without finalizers still has something to wait for.
    held: Callable[[Mapping[str, Any]], bool] = lambda _: False
    # Whether an update (PUT) of a missing object creates it.
    create_on_update: bool = False
    # What names of objects must be.
    name: Callable[[str], tuple[str, ...]] = names.subdomain
    # How field selectors read a field whose value does not stand under its own path.
    fields: Mapping[str, Callable[[Mapping[str, Any]], str]] = field(default_factory=dict)
    # Rewrites a field selector for the stored version, where that has other names for the fields.
    stored_fields: Callable[[str], str] = str
    # Where the subresource `scale` finds wanted and actual replicas, and the text of the selector of what is scaled;
    # without the last it is the label selector under `spec.selector`.
    scale: tuple[str, str, str | None] = ("spec.replicas", "status.replicas", None)
    # The table's columns and cells; None for name and age.
    printer: Printer | None = None


PLAIN = Kind()


class Conversion(Protocol):
    """How documents of a version that is not stored come from the one that is, and go there."""

    @property
    def stored(self) -> Resource:
        """The kind in the version that is stored."""
        ...

    async def to_stored(self, documents: list[Document]) -> list[Document]:
        """The documents in the stored version, apiVersion and kind included; they may be changed in place."""
        ...

    async def from_stored(self, documents: list[Document]) -> list[Document]:
        """Stored documents in this version, likewise; reading and writing back must change nothing."""
        ...


@dataclass(frozen=True, slots=True)
class Resource:
    """One kind of object in one API version."""

    group: str
    version: str
    kind: str
    plural: str
    namespaced: bool = True
    singular: str = ""
    short_names: tuple[str, ...] = ()
    categories: tuple[str, ...] = ()
    verbs: tuple[str, ...] = ALL_VERBS
    subresources: tuple[Subresource, ...] = ()
    # Whether `status` is written through its subresource alone, and by that nothing else is.
    status_isolated: bool = False
    # Whether metadata.generation counts changes of everything but metadata and status.
    has_generation: bool = False
    # DELETE answers with the object for some kinds and with a Status for the rest (KUBERNETES_API point 7).
    delete_returns_object: bool = False
    # Fields beyond metadata.name and metadata.namespace that field selectors may name.
    selectable_fields: tuple[str, ...] = ()
    # Seconds that a deleted object may take to end when neither request nor object says so; None: deleted at once.
    graceful: bool = False
    aliases: tuple[str, ...] = field(default=())
    # The CustomResourceDefinition that it comes from, as `uid/generation`; empty for built-in kinds.
    defined_by: str = ""
    # Objects are made when they are asked for and stored nowhere.
    computed: bool = False
    # What every client of a deprecated version is warned of.
    deprecation: str = field(default="", compare=False)
    # What is particular to the kind. Two resources of the same names are equal, whatever they define.
    definition: Kind = field(default=PLAIN, compare=False, repr=False)
    # Makes the schema of kinds that have no published definition.
    schema: Callable[[], Schema] | None = field(default=None, compare=False, repr=False)
    # The same for the API's documentation: the JSON Schema as it was written. Custom resources have one.
    published: Callable[[], Document] | None = field(default=None, compare=False, repr=False)
    # For versions that are not the stored one.
    conversion: Conversion | None = field(default=None, compare=False, repr=False)

    @property
    def api_version(self) -> str:
        """`v1` or `group/version`."""
        return f"{self.group}/{self.version}" if self.group else self.version

    @property
    def qualified(self) -> str:
        """`pods` or `deployments.apps`, as error messages name it."""
        return f"{self.plural}.{self.group}" if self.group else self.plural

    def subresource(self, name: str) -> Subresource | None:
        """The subresource of that name."""
        return next((s for s in self.subresources if s.name == name), None)

    def __str__(self) -> str:
        return self.qualified


class Registry:
    """The resources that are served, by group, version and plural, and by kind."""

    def __init__(self, resources: Iterable[Resource] = ()) -> None:
        self._by_path: dict[tuple[str, str, str], Resource] = {}
        self._by_kind: dict[tuple[str, str], Resource] = {}
        for resource in resources:
            self.add(resource)

    def add(self, resource: Resource) -> None:
        """Serve a resource, in place of one with the same group, version and plural."""
        self._by_path[resource.group, resource.version, resource.plural] = resource
        self._by_kind[resource.api_version, resource.kind] = resource

    def remove(self, resource: Resource) -> None:
        """Stop serving a resource."""
        self._by_path.pop((resource.group, resource.version, resource.plural), None)
        self._by_kind.pop((resource.api_version, resource.kind), None)

    def find(self, group: str, version: str, plural: str) -> Resource | None:
        """The resource under a REST path."""
        return self._by_path.get((group, version, plural))

    def by_kind(self, api_version: str, kind: str) -> Resource | None:
        """The resource of an object that names its apiVersion and kind."""
        return self._by_kind.get((api_version, kind))

    def stored(self) -> Iterator[Resource]:
        """The resources in the one version each in which their objects are stored.

        Questions (access reviews) are answered and stored nowhere; they can be created alone. Figures are computed.
        """
        return (r for r in self if r.conversion is None and "list" in r.verbs and not r.computed)

    def __iter__(self) -> Iterator[Resource]:
        return iter(self._by_path.values())
