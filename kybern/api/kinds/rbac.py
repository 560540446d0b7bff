"""The group `rbac.authorization.k8s.io`: who may do what."""

from __future__ import annotations

from kybern.api import printers
from kybern.api.defaults import rbac as defaults
from kybern.api.kind import Kind, Resource
from kybern.api.kinds.validators import rbac
from kybern.api.syntax import names

ROLES = Resource(
    defaults.GROUP, "v1", "Role", "roles",
    definition=Kind(name=names.path_segment, validate=rbac.role, create_on_update=True, printer=printers.rbac.ROLES),
)  # fmt: skip
CLUSTER_ROLES = Resource(
    defaults.GROUP, "v1", "ClusterRole", "clusterroles", namespaced=False,
    definition=Kind(
        name=names.path_segment, validate=rbac.cluster_role, create_on_update=True, printer=printers.rbac.ROLES
    ),
)  # fmt: skip
ROLE_BINDINGS = Resource(
    defaults.GROUP, "v1", "RoleBinding", "rolebindings",
    definition=Kind(
        name=names.path_segment, default=defaults.binding, validate=rbac.role_binding,
        validate_change=rbac.binding_update, create_on_update=True, printer=printers.rbac.BINDINGS,
    ),
)  # fmt: skip
CLUSTER_ROLE_BINDINGS = Resource(
    defaults.GROUP, "v1", "ClusterRoleBinding", "clusterrolebindings", namespaced=False,
    definition=Kind(
        name=names.path_segment, default=defaults.binding, validate=rbac.cluster_role_binding,
        validate_change=rbac.binding_update, create_on_update=True, printer=printers.rbac.BINDINGS,
    ),
)  # fmt: skip

SERVED: tuple[Resource, ...] = (ROLES, CLUSTER_ROLES, ROLE_BINDINGS, CLUSTER_ROLE_BINDINGS)
