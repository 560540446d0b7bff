"""Operations that copy the parent project's data in a rename or copy, by backing it up and restoring it."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from cli.compose.cluster import parents
from cli.compose.cluster.objects import RESOURCES, format_name, name_of
from cli.compose.convert.converted import ConvertedProject
from cli.compose.execute import claim_import, data_backups
from cli.compose.execute.base import Context, Effect, Operation
from cli.compose.mounted import Parent
from cli.compose.ownership import Document, field_manager
from cli.data.volumes.volume_requests import VolumeRequests
from cli.shared import writers
from cli.shared.reporting import only_notices
from kybern.api.records.backups import recovery
from kybern.api.records.backups.volume_transfers import Grant, grant_secret
from kybern.api.types import Object, decode
from kybern.errors import UserError

# The field manager of copied objects. Under the project's own, they would count as its objects, and be removed.
_MANAGER = "kybern-inherited"


def failure_hint(parent: Parent) -> str:
    """Return the advice for a rename or copy that has failed."""
    text = f"{parent} has all of its data. The same command tries again"
    start = f"{parents.command_for(parent.project, parent.namespace)} up -d --no-data"
    return text if parent.is_copy else f"{text}, and `{start}` continues under the old name"


@dataclass(frozen=True)
class InParent(Operation):
    """Runs an operation on the parent project."""

    parent: Parent
    operation: Operation

    def describe(self) -> str:
        return f"in {self.parent}, {self.operation.describe()}"

    async def run(self, context: Context) -> None:
        other = replace(context, client=parents.client_of(context.client, self.parent))
        await self.operation.run(other)
        context.has_stopped = other.has_stopped


@dataclass(frozen=True)
class BackUpParent(Operation):
    """Backs up the parent project's claims."""

    parent: Parent
    # Whether this is a rename's last backup. A write after it would be lost, so no pod may still write to the claims.
    is_final: bool = False
    effect = Effect.PREPARE

    def describe(self) -> str:
        return f"in {self.parent}, {', '.join(self.parent.claims)} would be backed up"

    async def run(self, context: Context) -> None:
        client, claims = parents.client_of(context.client, self.parent), self.parent.claims
        if self.is_final and (pods := await writers.writing_pods(client.api, client.namespace, claims)):
            raise UserError(
                f"the pod {pods[0]} may still write to the volumes of {self.parent}", failure_hint(self.parent)
            )
        try:
            context.parent_backups = await data_backups.back_up(client, claims, context.timeout, context.output.line)
        except data_backups.BackupFailedError as error:
            problem = f"the volume {error.claim} of {self.parent} cannot be backed up: {error.cause}"
            raise UserError(problem, failure_hint(self.parent)) from error


@dataclass(frozen=True)
class Inherit(Operation):
    """Restores these claims from the backups that `BackUpParent` has last made: either all of them, or none.

    Missing claims are created. A grant in kube-system lets the restore read the other namespace's backups.
    """

    parent: Parent
    claims: Mapping[str, Document]
    converted: ConvertedProject

    def describe(self) -> str:
        return f"{', '.join(self.claims)} would get the files of {self.parent}"

    def summary(self) -> str:
        return f"{', '.join(self.claims)} filled from {self.parent}"

    async def run(self, context: Context) -> None:
        client, report, backups = context.client, context.output.line, context.parent_backups
        requests = VolumeRequests(
            client.api, client.namespace, only_notices(report), manager=field_manager(client.project)
        )
        name, system, fields = parents.grant_name(client), replace(client, namespace=recovery.NAMESPACE), {}
        for claim, document in self.claims.items():
            await requests.wait_until_idle(claim, context.timeout)
            await requests.settle(claim, context.timeout)
            exists = bool(await requests.find(claim))
            node = "" if exists else await claim_import.node_for(client, self.converted, dict(document))
            fields[claim] = {
                "action": "restore",
                "backup": backups[claim],
                "grant": name,
                "overwrite": True,
                "node": node,
            }
        uid = decode(await client.api.read(RESOURCES["Namespace"], client.namespace), Object).uid
        secret = grant_secret(name, Grant(client.namespace, self.parent.namespace, (*backups.values(),), into_uid=uid))
        owner = {"apiVersion": "v1", "kind": "Namespace", "name": client.namespace, "uid": uid}
        secret["metadata"]["ownerReferences"] = [owner]
        await system.apply(secret, force=True)
        context.output.progress(f"copying the volumes of {self.parent}")
        results = await requests.run_together(fields, {claim: dict(each) for claim, each in self.claims.items()})
        await RevokeGrant("").run(context)
        data_backups.report_restores(results, report, failure_hint(self.parent))


@dataclass(frozen=True)
class RevokeGrant(Operation):
    """Ends the project's access to its parent's backups."""

    effect = Effect.RECORD

    def describe(self) -> str:
        return "the access to the other project's backups would end"

    async def run(self, context: Context) -> None:
        system = replace(context.client, namespace=recovery.NAMESPACE)
        await system.delete(("Secret", parents.grant_name(context.client)))


@dataclass(frozen=True)
class CopyObject(Operation):
    """Copies a Secret or ConfigMap that was made by hand in the parent's namespace."""

    document: Document

    def describe(self) -> str:
        return f"{format_name(name_of(self.document))} would be copied"

    async def run(self, context: Context) -> None:
        content = {key: value for key, value in self.document.items() if key in ("kind", "type", "data", "binaryData")}
        copy = {"apiVersion": "v1", "metadata": {"name": name_of(self.document)[1]}, **content}
        await context.client.apply(copy, force=False, manager=_MANAGER)
        context.output.line(f"{format_name(name_of(copy))} copied")
