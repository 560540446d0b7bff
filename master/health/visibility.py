"""Filters findings by a user's RBAC permissions."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache

from kybern.api.resources import PODS, Registry
from kybern.findings import Finding, HealthReport, Next, Ref
from kybern.struct import replace
from master.auth.attributes import EVERY_RESOURCE, AccessRequest
from master.auth.authorizer import Authorizer, privileged
from master.control_plane_status import CONTROL_PLANE
from master.interface import User


async def visible(findings: Iterable[Finding], user: User, authorizer: Authorizer, registry: Registry) -> HealthReport:
    """Return a report with the findings about the objects that a user may read.

    A finding in a namespace reveals details of pods, so the user must also be allowed to list the pods there. If the
    user may not see a finding, each affected object that the user may see gets a finding with the reason and no
    details, so that the object does not look healthy.

    Raises:
        StatusError: 503 when the user's roles cannot be known without the store.
    """
    # An administrator needs the findings most when the store is gone, so the cached roles count.
    if privileged(user) or authorizer.roles.decide(AccessRequest(user, "*", EVERY_RESOURCE)).allowed:
        return HealthReport(tuple(findings), complete=True)
    await authorizer.catch_up()
    kinds = {resource.kind: resource for resource in reversed(list(registry.stored()))}

    def allowed(access: AccessRequest) -> bool:
        """Whether RBAC allows this access."""
        return authorizer.roles.decide(access).allowed

    @cache
    def may_see(about: Ref) -> bool:
        """Whether the user may see findings about this object."""
        resource = kinds.get(about.kind)
        namespace = about.name if about.kind == "Namespace" else about.namespace
        if namespace and not allowed(AccessRequest(user, "list", PODS, namespace)):
            return False
        if resource is None:
            return bool(namespace) or allowed(AccessRequest(user, "get", path=CONTROL_PLANE))
        return allowed(AccessRequest(user, "get", resource, namespace, about.name))

    def shown(finding: Finding) -> Iterator[Finding]:
        """Yield a finding as the user may see it: in full, as notices on the affected objects, or not at all."""
        about, affected = finding.object, tuple(filter(may_see, finding.affected))
        if about is None:
            return
        if may_see(about) or (about.namespace and any(ref.namespace == about.namespace for ref in affected)):
            yield replace(finding, affected=affected)
            return
        cause = f"This object is affected by a problem of {about}, which you may not see."
        step = Next("Tell the cluster's administrator")
        yield from (Finding(finding.reason, cause, step, ref, severity=finding.severity) for ref in affected)

    everything = allowed(AccessRequest(user, "get", path=CONTROL_PLANE)) and allowed(AccessRequest(user, "list", PODS))
    before = list(findings)
    after = [one for finding in before for one in shown(finding)]
    return HealthReport(tuple(after), complete=everything and after == before)
