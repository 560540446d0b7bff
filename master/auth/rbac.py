"""Role-based access control: bindings give users, groups and service accounts the rules of roles.

Follows the watch cache: each change of a role or binding is read once, when it comes. What a user may do with a kind in
a namespace is remembered until the next such change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import msgspec

from kybern.api.kinds import rbac
from kybern.api.records.users.tenants import is_tenant
from kybern.api.types.base import decode
from kybern.api.types.rbac import BindingSubject, PolicyRule, Role, RoleBinding
from kybern.process import memory
from master.auth import users
from master.auth.attributes import NO_OPINION, AccessRequest, AuthorizationDecision, AuthorizationResult, no_opinion
from master.auth.rbac_rules import matches
from master.interface import User
from master.storage.entry import Entry
from master.storage.lookup import Lookup

_CACHE_SIZE = 16_384
_MAX_KEY_SIZE = 4096

# A role's namespace (empty for ClusterRoles) and name.
RoleKey = tuple[str, str]


@dataclass(frozen=True, slots=True)
class _Binding:
    """A binding for one of its subjects. `reason` explains the decisions that it allows."""

    role: RoleKey
    reason: str


@dataclass(frozen=True, slots=True)
class _Grant:
    """A permission for the named objects, or for all objects if there are no names."""

    names: tuple[str, ...]
    verdict: AuthorizationResult


# By user or group, then by the binding's key in the store.
_Subjects = dict[str, dict[bytes, _Binding]]


class RbacAuthorizer:
    """Decides by roles and bindings."""

    def __init__(self, lookup: Lookup) -> None:
        self._roles: dict[RoleKey, tuple[PolicyRule, ...]] = {}
        # Bindings by their namespace; those of the whole cluster under "".
        self._bindings: dict[str, _Subjects] = {}
        self._cache: dict[tuple[object, ...], tuple[_Grant, ...]] = {}
        # Counts changes, so that a caller can tell whether any arrived while it waited.
        self.changes = 0
        # Is told each user and group that may have lost a right, named as by `subjects_of`.
        self.on_loss: Callable[[str], None] = lambda _subject: None
        for resource in (rbac.ROLES, rbac.CLUSTER_ROLES):
            lookup.follow(resource, self._role_changed)
        for resource in (rbac.ROLE_BINDINGS, rbac.CLUSTER_ROLE_BINDINGS):
            lookup.follow(resource, self._binding_changed)
        memory.register(self)

    def tidy(self) -> Iterator[None]:
        """Empty the cache, which would fill up with users and namespaces that are gone."""
        self._cache.clear()
        yield

    def decide(self, access: AccessRequest) -> AuthorizationResult:
        """Whether some role allows a request, and another any deputy who makes it; it never denies one."""
        if (of_deputy := access.of_deputy()) is not None and not (result := self.decide(of_deputy)).allowed:
            return result
        resource = access.resource
        key = (
            access.user.name, access.user.groups, access.verb, resource.group, resource.plural, access.subresource,
            access.namespace, access.path,
        )  # fmt: skip
        grants = self._cache.get(key)
        if grants is None:
            if len(self._cache) >= _CACHE_SIZE:
                self._cache.clear()
            grants = tuple(self._grants(access))
            # An access review may ask about strings of megabytes.
            size = sum(len(part) if isinstance(part, str) else sum(map(len, part)) + len(part) for part in key)
            if size <= _MAX_KEY_SIZE:
                self._cache[key] = grants
        # As in Kubernetes, a field selector does not turn deletecollection into a request for one name.
        name = access.name or (access.selected_name if access.verb in ("list", "watch") else "")
        for grant in grants:
            if not grant.names or name in grant.names:
                return grant.verdict
        return self._no_opinion(access.user, access.namespace)

    def _grants(self, access: AccessRequest) -> Iterator[_Grant]:
        for binding in self._bindings_of(access.user, "" if access.path else access.namespace):
            for rule in self._roles.get(binding.role, ()):
                if matches(rule, access):
                    yield _Grant(
                        rule.resource_names, AuthorizationResult(AuthorizationDecision.ALLOWED, binding.reason)
                    )
                    if not rule.resource_names:
                        return

    def _no_opinion(self, user: User, namespace: str) -> AuthorizationResult:
        lost = {b.role for b in self._bindings_of(user, namespace)} - self._roles.keys()
        if not lost:
            return NO_OPINION
        kinds = (
            (f'{"role" if where else "clusterrole"}.{rbac.ROLES.group} "{name}" not found') for where, name in lost
        )
        return no_opinion(f"RBAC: {', '.join(sorted(kinds))}")

    def rules(self, user: User, namespace: str) -> Sequence[PolicyRule]:
        """Everything that a user may do in a namespace; in the whole cluster when it is empty."""
        roles = dict.fromkeys(b.role for b in self._bindings_of(user, namespace))
        return [rule for role in roles for rule in self._roles.get(role, ())]

    def role(self, namespace: str, name: str) -> Sequence[PolicyRule] | None:
        """The rules of a Role, or of a ClusterRole when the namespace is empty; None when there is none."""
        return self._roles.get((namespace, name))

    def has_tenants(self, namespace: str) -> bool:
        """Whether a RoleBinding of a namespace lets somebody start pods who may be no administrator."""
        return any(
            is_tenant(subject.partition(" ")[2], binding.role, self._roles.get(binding.role, ()))
            for subject, bound in self._bindings.get(namespace, {}).items()
            for binding in bound.values()
        )

    def _bindings_of(self, user: User, namespace: str) -> Iterator[_Binding]:
        subjects = subjects_of(user)
        for where in ("", namespace) if namespace else ("",):
            by_subject = self._bindings.get(where)
            if by_subject is None:
                continue
            for subject in subjects:
                yield from by_subject.get(subject, {}).values()

    # --- following the cache

    def _changed(self) -> None:
        self.changes += 1
        self._cache.clear()

    def _role_changed(self, old: Entry | None, new: Entry | None) -> None:
        self._changed()
        if old is not None:
            role = old.namespace, old.name
            self._roles.pop(role, None)
            places = [self._bindings.get(old.namespace, {})] if old.namespace else self._bindings.values()
            for by_subject in places:
                for subject, bound in by_subject.items():
                    if any(binding.role == role for binding in bound.values()):
                        self.on_loss(subject)
        if new is not None:
            self._roles[new.namespace, new.name] = _rules(new)

    def _binding_changed(self, old: Entry | None, new: Entry | None) -> None:
        self._changed()
        if old is not None:
            by_subject = self._bindings.get(old.namespace, {})
            for subject, _ in _bindings(old):
                bound = by_subject.get(subject, {})
                bound.pop(old.key, None)
                self.on_loss(subject)
                if not bound:
                    by_subject.pop(subject, None)
            if not by_subject:
                self._bindings.pop(old.namespace, None)
        if new is not None:
            for subject, binding in _bindings(new):
                self._bindings.setdefault(new.namespace, {}).setdefault(subject, {})[new.key] = binding


def subjects_of(user: User) -> tuple[str, ...]:
    """The subjects by which bindings can name a user."""
    return (f"User {user.name}", *(f"Group {g}" for g in user.groups))


def _rules(entry: Entry) -> tuple[PolicyRule, ...]:
    try:
        return decode(entry.raw, Role).rules
    except msgspec.ValidationError:
        # Validation rejects these; one that was stored some other way grants nothing.
        return ()


def _bindings(entry: Entry) -> Iterator[tuple[str, _Binding]]:
    try:
        binding = decode(entry.raw, RoleBinding)
    except msgspec.ValidationError:
        return
    reference = binding.role_ref
    role = (entry.namespace if reference.kind == "Role" else "", reference.name)
    shown = f'RoleBinding "{entry.name}/{entry.namespace}"' if entry.namespace else f'ClusterRoleBinding "{entry.name}"'
    for subject in binding.subjects:
        who = _subject(subject, entry.namespace)
        if who:
            about = f'{subject.kind} "{who[1]}"'
            reason = f'RBAC: allowed by {shown} of {reference.kind} "{reference.name}" to {about}'
            yield who[0], _Binding(role, reason)


def _subject(subject: BindingSubject, namespace: str) -> tuple[str, str] | None:
    """The user or group that a subject is, and how reasons name it; None when it is nobody."""
    if subject.kind in ("User", "Group"):
        return f"{subject.kind} {subject.name}", subject.name
    where = subject.namespace or namespace
    if subject.kind != "ServiceAccount" or not where:
        return None
    return f"User {users.ACCOUNT_PREFIX}{where}:{subject.name}", f"{subject.name}/{where}"
