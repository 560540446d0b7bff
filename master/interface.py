"""What the REST and gRPC servers and the in-process clients see of the API server: requests in, bytes out.

`Handlers` is implemented by `master.apiserver.handlers`. Objects leave as canonical JSON bytes with their
resourceVersion spliced in. Every method raises `kybern.api.errors.StatusError` when the request is refused.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from kybern.api.resources import NAMESPACES, Registry, Resource
from kybern.client.interface import Fence, Past, PatchType, WatchEvent


@dataclass(frozen=True, slots=True)
class Anchor:
    """An object that a credential does not outlive."""

    plural: str
    namespace: str
    name: str
    uid: str


@dataclass(frozen=True, slots=True)
class User:
    """Who makes a request, as authentication found out."""

    name: str
    groups: tuple[str, ...] = ()
    uid: str = ""
    # What else authentication knows, by key.
    extra: tuple[tuple[str, tuple[str, ...]], ...] = ()
    # The names and addresses that the client's certificate is valid for, where the transport tells them.
    certified_hosts: tuple[str, ...] = ()
    # A node's claim on its Node, if its agent sends one (`kybern.api.records.nodes.node_claims`).
    registration: str = ""
    # The users whose removal ends whatever this request makes (`kybern.api.records.users.makers`).
    # Impersonation keeps them.
    makers: tuple[str, ...] = ()
    # In constrained impersonation: who acts as this user, and the mode. Each request then needs a right of both.
    deputy: tuple[User, str] | None = None
    # What else ends the credential: objects, its expiry in seconds since the epoch, and for a join token its age.
    anchors: tuple[Anchor, ...] = field(default=(), compare=False)
    expires: float | None = field(default=None, compare=False)
    join_token_created: str = field(default="", compare=False)
    # A warning about the credential, which goes with each answer.
    notice: str = field(default="", compare=False)


# Made by the API server itself; authorized for everything.
SYSTEM_MASTERS = "system:masters"
ANONYMOUS = User("system:anonymous", ("system:unauthenticated",))


@dataclass(frozen=True, slots=True)
class Target:
    """What a request is about. `name` is empty for collections, `namespace` for cluster-scoped kinds and "all"."""

    resource: Resource
    namespace: str = ""
    name: str = ""
    subresource: str = ""
    # The version that the client named, once `resource` has been replaced by the stored one.
    requested: Resource | None = None

    def request_namespace(self, verb: str) -> str:
        """The namespace in which a request is authorized, audited and queued.

        As in Kubernetes, a request for one Namespace is a request within it. The verb counts too, since a gRPC request
        or an apply can name what it creates, and no RoleBinding may allow that.
        """
        within_itself = self.resource == NAMESPACES and verb in ("get", "update", "patch", "delete")
        return self.name if within_itself else self.namespace


@dataclass(frozen=True, slots=True)
class Body:
    """A request's body as it came. A missing content type is JSON; Protobuf and YAML are understood too."""

    data: bytes
    content_type: str = "application/json"


@dataclass(frozen=True, slots=True)
class WriteOptions:
    """Options of every write. `field_manager` is the user agent's name when the client gave none."""

    dry_run: bool = False
    field_manager: str = ""
    # `Strict`, `Warn` or `Ignore`; empty is `Warn` (a real API server's default).
    field_validation: str = ""
    fence: Fence | None = None
    # Filled while the write is admitted: what the client is told beside the answer.
    warnings: list[str] = field(default_factory=list, compare=False)


@dataclass(frozen=True, slots=True)
class DeleteOptions:
    """Options of a deletion. `propagation`: Background, Foreground, Orphan, or empty for the kind's default."""

    grace_seconds: int | None = None
    propagation: str = ""
    uid: str = ""
    resource_version: str = ""
    write: WriteOptions = field(default_factory=WriteOptions)


@dataclass(frozen=True, slots=True)
class ListOptions:
    """What to list, and how fresh. `resource_version` and its match mean what they do in Kubernetes."""

    labels: str = ""
    fields: str = ""
    resource_version: str = ""
    resource_version_match: str = ""
    limit: int = 0
    continue_token: str = ""


@dataclass(frozen=True, slots=True)
class WatchOptions:
    """What to watch. `resource_version` empty or `0`: begin with the present objects as ADDED events."""

    labels: str = ""
    fields: str = ""
    resource_version: str = ""
    bookmarks: bool = False
    # WatchList: initial events, then a bookmark annotated `k8s.io/initial-events-end: "true"`.
    send_initial_events: bool = False
    # False for a client that learns the revision in another way.
    periodic_bookmarks: bool = True
    # Send them also while the revision stays the same. They tell a client across a network that its watch is alive.
    repeat_bookmarks: bool = True
    # Of Nodes: leave out changes of nothing but the times of heartbeats.
    skip_heartbeats: bool = False
    # Is given a way to ask whether the watch's reader has taken every change that the watch cache has.
    on_start: Callable[[Callable[[], bool]], None] | None = None


@dataclass(frozen=True, slots=True)
class Listed:
    """A page of a list. `remaining` is None when it is not known or nothing remains."""

    items: Sequence[bytes]
    revision: int
    continue_token: str = ""
    remaining: int | None = None


@dataclass(frozen=True, slots=True)
class Written:
    """The outcome of a write. `warnings` are for people (REST: `Warning` headers)."""

    document: bytes
    created: bool = False
    warnings: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Deleted:
    """The object as it was last stored, its resourceVersion the revision of this change; `gone` if it was deleted."""

    document: bytes
    gone: bool


@dataclass(frozen=True, slots=True)
class PodLocation:
    """Where a pod runs, for log, exec, attach and port-forward: the node agent to speak to and what to say."""

    node: str
    # `host:port` of the node's kybern.v1.NodeAgent.
    agent_address: str
    pod_uid: str
    # The container that was asked for, or the only or default one.
    container: str
    # Those of the pod's status.
    addresses: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Backend:
    """Where a proxied request goes: to a host, or through the agent of a node."""

    port: int
    # Whether it is spoken to with TLS.
    secure: bool = False
    host: str = ""
    location: PodLocation | None = None
    # The pod behind the agent; empty when the agent itself is asked.
    pod: str = ""


@dataclass(frozen=True, slots=True)
class UsageQuery:
    """Of what the use over time is wanted: all nodes or pods, those that the labels select, or one by its name."""

    # `nodes`, `pods` or `sites`.
    kind: str
    namespace: str = ""
    name: str = ""
    labels: str = ""
    # `1h`, `6h` or `24h`.
    window: str = "1h"


class Handlers(Protocol):
    """One per API server. Authorization happens inside, for the user that each call names."""

    @property
    def registry(self) -> Registry:
        """What is served now; custom resources come and go in it."""
        ...

    async def resolve(self, group: str, version: str, plural: str) -> Resource:
        """The resource under a path as it is defined now, even if another server has just stored its definition.

        Raises:
            StatusError: 404 when there is none; 503 when this server is not synced.
        """
        ...

    async def get(self, user: User, target: Target, *, resource_version: str = "") -> bytes:
        """One object, or the subresource `status` or `scale` of it."""
        ...

    async def list(self, user: User, target: Target, options: ListOptions) -> Listed:
        """The objects of a resource, ordered by namespace and name."""
        ...

    def watch(self, user: User, target: Target, options: WatchOptions) -> AsyncGenerator[Sequence[WatchEvent], None]:
        """Changes in the store's order, in batches. An object that stops matching a selector is DELETED.

        Bookmarks' `object` is a document with kind, apiVersion and metadata (resourceVersion, annotations).
        Raises Expired (410) when the revision is no longer kept; so may a watcher that is too slow be ended.
        """
        ...

    async def history(self, user: User, target: Target, labels: str = "") -> Sequence[Past]:
        """The changes that this master remembers, in order: of one object, or of those that the labels select.

        Whoever may watch them may know them. Only the latest are kept, and none from before this master's start.
        """
        ...

    async def visit(self, user: User, verb: str, path: str) -> None:
        """Authorize a request for a path that names no resource (`/metrics`). `verb`: the method, in lower case.

        Raises:
            StatusError: 403.
        """
        ...

    async def create(self, user: User, target: Target, body: Body, options: WriteOptions) -> Written:
        """Store a new object, or post to a subresource of the object `target.name` (binding, token, eviction)."""
        ...

    async def update(self, user: User, target: Target, body: Body, options: WriteOptions) -> Written:
        """Replace an object or its subresource."""
        ...

    async def patch(
        self, user: User, target: Target, kind: PatchType, patch: bytes, options: WriteOptions, *, force: bool = False
    ) -> Written:
        """Change a part of an object; server-side apply may create it."""
        ...

    async def delete(self, user: User, target: Target, options: DeleteOptions) -> Deleted:
        """Begin (or finish) the deletion of an object."""
        ...

    async def delete_collection(
        self, user: User, target: Target, selection: ListOptions, options: DeleteOptions
    ) -> Sequence[Deleted]:
        """Delete every object that matches."""
        ...

    async def locate(
        self, user: User, target: Target, container: str, *, verb: str, asked: Mapping[str, Any] | None = None
    ) -> PodLocation:
        """Authorize `verb` (get, create) on a connecting subresource (log, exec, attach, portforward) and find the pod.

        `asked` is what the client wants of the connection, for webhooks and policies; logs have none.

        Raises:
            StatusError: 404 no such pod, 400 it is not on a node yet or has no such container (the choices are named).
        """
        ...

    async def permit(self, user: User, verb: str, target: Target) -> None:
        """Authorize a request that another API server will answer; nothing else is asked of the target's resource."""
        ...

    async def reach(self, user: User, target: Target, *, verb: str) -> Backend:
        """Authorize `verb` on the subresource `proxy` of a pod, a service or a node, and find what stands behind it.

        The target's name may be `scheme:name:port`.
        """
        ...

    async def usage(self, user: User, question: UsageQuery) -> bytes:
        """What nodes or pods used over time, for those who may list their metrics.

        Raises:
            StatusError: 403, or 400 for a question that cannot be read.
        """
        ...


class Authenticator(Protocol):
    """Finds out who a client is."""

    def certificate(self, der: bytes) -> User:
        """The user of a client certificate that TLS has verified already."""
        ...

    async def token(self, token: str) -> User:
        """The user of a bearer token.

        Raises:
            StatusError: 401 when it is not valid (any more).
        """
        ...

    async def impersonated(self, user: User, headers: Iterable[tuple[str, str]]) -> User:
        """The effective user of a request: the caller, or the user that the headers `Impersonate-...` name.

        Raises:
            StatusError: 400 when they name nobody, 403 when the user may not act as that one.
        """
        ...

    def published(self, path: str) -> bytes | None:
        """The document under a path by which others check service account tokens; None when there is none."""
        ...


# Headers or metadata by lower-case name, as both servers hand them on.
Headers = Mapping[str, str]
