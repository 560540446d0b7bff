"""Describes a kind of object to generic code.

A `Resource` names a kind in one API version. Its `definition` holds the kind-specific behavior: defaults, validation,
initial status and columns. Built-in kinds are entries in this package, one module per API group; custom resources are
built at run time. Look kinds up in a `Registry`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, fields
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Protocol

from kybern.api.errors import Cause
from kybern.api.syntax import names
from kybern.document import Document

if TYPE_CHECKING:
    from kybern.api.schema.node import Schema
    from kybern.api.table import Printer

Causes = list[Cause]
Rule = Callable[[Mapping[str, Any], Causes], None]
ChangeRule = Callable[[Mapping[str, Any], Mapping[str, Any], Causes], None]

# The metadata that clients set, beside the name.
CLIENT_METADATA = ("labels", "annotations", "finalizers", "ownerReferences")
ALL_VERBS = ("create", "delete", "deletecollection", "get", "list", "patch", "update", "watch")


@dataclass(frozen=True, slots=True)
class Part:
    """A part of the spec that can only be changed through a subresource, which takes the whole object."""

    # Copies this part from the client's document into the next state, in place.
    take: Callable[[Document, Mapping[str, Any]], None]
    # Replaces the kind's own `validate_change` for such an update.
    validate_change: ChangeRule
    # The metadata that may be written along with it.
    metadata: tuple[str, ...] = ()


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

    def takes(self, verb: str) -> bool:
        """Whether it serves a verb. A proxy also passes on HTTP's OPTIONS, whose verb is empty."""
        return verb in self.verbs or (self.name, verb) == ("proxy", "")


STATUS = Subresource("status", ("get", "patch", "update"))
SCALE = Subresource("scale", ("get", "patch", "update"), kind="Scale", group="autoscaling", version="v1")


def proxy(kind: str) -> Subresource:
    """The subresource that passes HTTP requests on; `kind` is that of its options."""
    return Subresource("proxy", ("create", "delete", "get", "patch", "update"), kind=kind)


def _empty(_: Mapping[str, Any]) -> Document:
    return {}


def _noop(*_: Any) -> None:
    """For kinds that have nothing to say."""


@dataclass(frozen=True, slots=True, eq=False)
class Kind:
    """The kind-specific behavior. Documents are in the storage version.

    A rule receives the document and a list to append errors to; an update rule also receives the old document.
    """

    # Sets the unset fields that have a default, in place; called on every write, so it is idempotent.
    default: Callable[[Document], None] = _noop
    # Rules for every write, for creates, for updates, and for status updates.
    validate: Rule = _noop
    validate_new: Rule = _noop
    validate_change: ChangeRule = _noop
    validate_status: ChangeRule = _noop
    # Potentially slow rules, run on every write. They receive the new document, the old one if any, and a cost limit
    # (`kybern.api.cel`).
    costly_rules: Callable[[Document, Document | None, int], Causes] | None = None
    # Returns the initial status, if any, where the status is isolated. If unset, the client's status is kept.
    first_status: Callable[[Mapping[str, Any]], Document | None] | None = _empty
    # The metadata that may be written along with the status, as clients of the older kinds do.
    status_metadata: tuple[str, ...] = CLIENT_METADATA
    # Completes a client's new document from the old one, in place, before it is defaulted.
    carry_over: Callable[[Document, Mapping[str, Any]], None] = _noop
    # Updates an object in place when its deletion starts.
    begin_deletion: Callable[[Document], None] = _noop
    # Whether a deleted object without finalizers still has something to wait for.
    held: Callable[[Mapping[str, Any]], bool] = lambda _: False
    # Whether an update (PUT) of a missing object creates it.
    create_on_update: bool = False
    # Validates object names.
    name: Callable[[str], tuple[str, ...]] = names.subdomain
    # Getters for selectable fields whose value is not at the field's own path.
    fields: Mapping[str, Callable[[Mapping[str, Any]], str]] = field(default_factory=dict)
    # Rewrites a field selector for the stored version, where that has other names for the fields.
    stored_fields: Callable[[str], str] = str
    # The paths of desired replicas, actual replicas and selector string for the `scale` subresource. Without the third,
    # the label selector at `spec.selector` is used.
    scale: tuple[str, str, str | None] = ("spec.replicas", "status.replicas", None)
    # The table's columns and cells; None for name and age.
    printer: Printer | None = None
    # The finalizer that new objects get, so that they cannot be removed before a controller has seen them.
    protection: str = ""
    # The metadata whose change raises the generation.
    generation_metadata: tuple[str, ...] = ()
    # What a deletion without a propagation policy does to the dependents, if not `Background`.
    propagation: str = ""


PLAIN = Kind()


class Conversion(Protocol):
    """Converts documents between a served version and the storage version."""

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


class Version(Protocol):
    """One version of a custom kind that has a conversion webhook, served or not."""

    @property
    def schema(self) -> Schema:
        """Its schema."""
        ...

    async def convert(self, document: Document) -> Document:
        """A document of any version in this one, without adding defaults. The argument is not changed."""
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
    # Whether `status` can only be written through its subresource, which in turn writes nothing else.
    status_isolated: bool = False
    # Whether metadata.generation counts changes of everything but metadata and status.
    has_generation: bool = False
    # Whether DELETE returns the object instead of a Status.
    delete_returns_object: bool = False
    # Fields beyond metadata.name and metadata.namespace that field selectors may name.
    selectable_fields: tuple[str, ...] = ()
    # Whether deletion has a grace period.
    graceful: bool = False
    aliases: tuple[str, ...] = field(default=())
    # The CustomResourceDefinition that it comes from, as `uid/generation`; empty for built-in kinds.
    defined_by: str = ""
    # Whether objects are computed on request instead of stored.
    computed: bool = False
    # The warning for clients of a deprecated version.
    deprecation: str = field(default="", compare=False)
    # Not compared: resources with the same names are equal.
    definition: Kind = field(default=PLAIN, compare=False, repr=False)
    # Makes the schema of kinds that have no published definition.
    schema: Callable[[], Schema] | None = field(default=None, compare=False, repr=False)
    # The same for the API's documentation: the JSON Schema as it was written. Custom resources have one.
    published: Callable[[], Document] | None = field(default=None, compare=False, repr=False)
    # For versions that are not the stored one.
    conversion: Conversion | None = field(default=None, compare=False, repr=False)
    # All versions by apiVersion, if a conversion webhook may give their fields different names.
    versions: Mapping[str, Version] = field(default_factory=dict, compare=False, repr=False)
    # Set by a reader that needs only metadata: within a master, it gets objects in whichever version they are stored,
    # so that it does not depend on a conversion webhook. Writes ignore it.
    unconverted: bool = field(default=False, compare=False, repr=False)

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
        return next((s for s in self.subresources if s.name == name), None) if name else None

    def __str__(self) -> str:
        return self.qualified

    # Every request compares resources many times; the generated methods would read all fields each time.
    def __eq__(self, other: object) -> bool:
        return self is other or (
            isinstance(other, Resource) and self.plural == other.plural and _compared(self) == _compared(other)
        )

    def __hash__(self) -> int:
        return hash(self.plural)


_compared = attrgetter(*(member.name for member in fields(Resource) if member.compare))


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
        """The storage version of each stored resource.

        This excludes reviews and metrics, which are never stored.
        """
        return (r for r in self if r.conversion is None and "list" in r.verbs and not r.computed)

    def __iter__(self) -> Iterator[Resource]:
        return iter(self._by_path.values())
