"""Keeps a user who gets a role that starts pods from becoming root on a node. Writes Pod Security levels.

The masters give such a namespace the level too, but they cannot ask first whether its applications can do with it.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from kybern.api.helpers.pods.pod_security import ENFORCE, FOR_TENANTS, is_confined
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.api.resources import NAMESPACES
from kybern.api.types import Object
from kybern.client.interface import PatchType
from kybern.client.objects import ObjectsClient, path
from kybern.errors import UserError
from kybern.formatting import several

_ROLES_THAT_START_PODS = ("edit", "admin")
# Their Secrets and service accounts lead to the rights of an administrator.
_OF_ADMINISTRATORS = ("kube-system", USERS_NAMESPACE)
_LEVEL = {"metadata": {"labels": {ENFORCE: FOR_TENANTS}}}


async def confine(api: ObjectsClient, name: str, role: str, namespaces: Sequence[Object]) -> list[str]:
    """Give a level to those of the role's namespaces that have none. No namespaces stand for all.

    Returns a warning for each namespace that an administrator has left open with the level `privileged`.

    Raises:
        UserError: before any change, when no level can confine the role, or the level would break an application.
        StatusError: when the API refuses or does not answer.
    """
    if role not in _ROLES_THAT_START_PODS:
        return []
    if not namespaces or any(namespace.name in _OF_ADMINISTRATORS for namespace in namespaces):
        raise UserError(
            f"with {role} in {' or '.join(_OF_ADMINISTRATORS)}, {name} could become an administrator; "
            "nothing was changed",
            "name the namespaces of your applications with --namespace, or give --role cluster-admin",
        )
    unlabelled = [namespace.name for namespace in namespaces if ENFORCE not in namespace.metadata.labels]
    for namespace in unlabelled:
        violations = await _violations(api, namespace)
        if violations and all(line.startswith("service/") for line in violations):
            # Every published port of Compose is also on localhost. That endangers no node, because the level closes it.
            services = several([line.partition(":")[0] for line in violations])
            raise UserError(
                f"with {role}, {namespace} needs the Pod Security level {FOR_TENANTS}, under which the ports of "
                f"{services} no longer answer on the nodes' 127.0.0.1; nothing was changed",
                "their other addresses stay. If no program of a node connects to 127.0.0.1, set the level first: "
                f"kubectl label namespace {namespace} {ENFORCE}={FOR_TENANTS}",
            )
        if violations:
            raise UserError(
                f"{name} could take over a node through what runs in {namespace}: {several(violations)}; "
                "nothing was changed",
                "move that to another namespace, or accept the risk: "
                f"kubectl label namespace {namespace} {ENFORCE}=privileged",
            )
    for namespace in unlabelled:
        await api.patch(NAMESPACES, namespace, _LEVEL)
    return [
        f"The namespace {namespace.name} has the Pod Security level privileged, so {name}'s pods can take over a node."
        for namespace in namespaces
        if namespace.name not in unlabelled and not is_confined(namespace.metadata.labels)
    ]


async def _violations(api: ObjectsClient, namespace: str) -> list[str]:
    """Set the level in a dry run, and return the API's lines about the objects that violate it."""
    warnings: list[str] = []
    body, where = msgspec.json.encode(_LEVEL), path(NAMESPACES, "", namespace)
    await api.with_warnings_to(warnings.append).ask("PATCH", where, {"dryRun": "All"}, body, PatchType.MERGE.value)
    # Other warnings, such as a webhook's, may come before and after those of Pod Security.
    heading = next((at for at, text in enumerate(warnings) if "PodSecurity enforce level" in text), len(warnings))
    return warnings[heading + 1 :]
