"""Keeps a project's record in kube-system after `kybern compose down --volumes` has deleted its namespace.

The record is the ConfigMap with the project's decisions about mounts. It says which folders and Docker volumes were
copied into the cluster, and have been out of date since. Without it, the next deploy would copy those old files again.
"""

from __future__ import annotations

from dataclasses import replace

from cli.compose.cluster.objects import ObjectName, ProjectClient
from cli.compose.cluster.state import State, record_in, record_name, record_object
from cli.compose.mounted import Record
from cli.compose.ownership import ROLE
from kybern.api.errors import Reason, StatusError

_NAMESPACE = "kube-system"
_SAVED = "saved-record"
# The oldest records are deleted, because a pipeline that gives each run a project of its own would pile them up.
_MAX_SAVED = 200


async def save(client: ProjectClient, record: Record) -> None:
    """Store a record outside the project's namespace. Raises StatusError."""
    home = replace(client, namespace=_NAMESPACE)
    document = {
        **record_object(client.project, record),
        "metadata": {"name": _name(client)[1], "labels": {ROLE: _SAVED}},
    }
    await home.apply(document, force=True)
    saved = sorted(await home.all("ConfigMap", f"{ROLE}={_SAVED}"), key=lambda d: d["metadata"]["creationTimestamp"])
    for old in saved[:-_MAX_SAVED]:
        await home.delete(("ConfigMap", old["metadata"]["name"]))


async def recalled(client: ProjectClient, state: State) -> State:
    """Return the state with the saved record, if the project has neither workloads nor a record in its namespace.

    Raises StatusError and UserError.
    """
    if state.workloads or record_name(client.project) in state.owned:
        return state
    try:
        stored = await replace(client, namespace=_NAMESPACE).find(_name(client))
    except StatusError as error:
        # A user who may not read kube-system may not delete a namespace either, and so has saved no record.
        if error.reason != Reason.FORBIDDEN:
            raise
        return state
    return state if stored is None else replace(state, saved=record_in(stored))


async def forget(client: ProjectClient) -> None:
    """Delete the saved record, once the project's namespace has a record again. Raises StatusError."""
    try:
        await replace(client, namespace=_NAMESPACE).delete(_name(client))
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise


def _name(client: ProjectClient) -> ObjectName:
    return "ConfigMap", f"compose.{client.project}.deleted-from.{client.namespace}"
