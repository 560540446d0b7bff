"""The attributes of a request, for metrics, the audit log and the queues."""

from __future__ import annotations

from dataclasses import dataclass, field

from kybern.api.resources import Resource
from master.interface import ANONYMOUS, User


@dataclass(slots=True)
class RequestInfo:
    """Filled in as far as a request gets."""

    method: str
    user: User = ANONYMOUS
    verb: str = ""
    resource: Resource | None = None
    namespace: str = ""
    name: str = ""
    subresource: str = ""
    # `All` for a dry run.
    dry_run: str = ""
    # Whether it is long-running, like a watch.
    long_running: bool = False
    # The authenticated user, if `user` is being impersonated.
    impersonator: User | None = None
    annotations: dict[str, str] = field(default_factory=dict)

    @property
    def authenticated(self) -> User:
        """The user whose credentials came with the request."""
        return self.impersonator or self.user

    @property
    def kind(self) -> str:
        """`readOnly` or `mutating`."""
        return "readOnly" if self.method in ("GET", "HEAD") else "mutating"

    @property
    def scope(self) -> str:
        """`resource`, `namespace` or `cluster`: how much was asked for; empty when it is not about objects."""
        if self.resource is None:
            return ""
        if self.name or self.verb == "create":
            return "resource"
        return "namespace" if self.namespace else "cluster"
