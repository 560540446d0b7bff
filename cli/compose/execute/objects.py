"""Operations on single objects."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Literal

from cli.compose.cluster import saved_records, unbound_claims
from cli.compose.cluster.foreign_content import foreign_content
from cli.compose.cluster.objects import RESOURCES, WORKLOADS, ObjectName, ProjectClient, format_name, name_of
from cli.compose.execute.base import Context, Effect, Operation
from cli.compose.mounted import Record
from cli.compose.observe.added_by_hand import Protection
from cli.compose.observe.difference import Difference, compose_keys
from cli.compose.observe.dry_runs import Action, Step
from cli.compose.ownership import Document
from cli.shared.reporting import Detail, warning
from kybern.api.errors import Reason, StatusError
from kybern.client.interface import Propagation
from kybern.formatting import several

_RESTARTED_AT = "kubectl.kubernetes.io/restartedAt"
_MAX_FIELDS = 6


@dataclass(frozen=True)
class Apply(Operation):
    """Creates or changes an object."""

    document: Document
    step: Step
    force: bool = False
    # Whether its line is printed only with --verbose.
    is_detail: bool = False
    # The restrictions and certificates that were added by hand to another object, and that this new one takes over.
    protection: Protection | None = None
    # The name of its wave. New objects with the same name may be created in any order, and so concurrently.
    peers: str = ""

    def wave(self) -> str:
        return self.peers if self.step.action is Action.CREATE else ""

    def describe(self) -> str:
        name, spec = name_of(self.document), self.document.get("spec", {})
        if name[0] == "Service" and "type" in spec:
            ports = several([f"{port['port']}/{port['protocol'].lower()}" for port in spec["ports"]], _MAX_FIELDS)
            return f"{format_name(name)} would be {ports}"
        line = f"{format_name(name)} would be {self.step.action}"
        if name[0] in WORKLOADS and (keys := compose_keys(self.step.details)):
            line += f": {', '.join(keys)}"
        return Detail(line) if self.is_detail or name[0] == "Namespace" else line

    def details(self) -> Sequence[str]:
        return self.step.details

    def summary(self) -> str:
        # The history gets only the names of the fields, because a value may be a password, even outside of a Secret.
        paths = dict.fromkeys(each.subject for each in self.step.details if isinstance(each, Difference))
        fields = several([path for path in paths if "kybern.io/" not in path], _MAX_FIELDS)
        return f"{self._done}: {fields}" if fields else self._done

    async def run(self, context: Context) -> None:
        client = context.client
        if self.protection:
            await _create_protected(client, self.document, self.protection)
        else:
            await client.apply(self.document, force=self.force)
        kind, name = name_of(self.document)
        # A stopped workload gets new pods from the apply. A second change could make a task run twice.
        if self.step.action is Action.RECREATE and not self.step.starts:
            template = {"metadata": {"annotations": {_RESTARTED_AT: datetime.now(UTC).isoformat()}}}
            await client.api.patch(RESOURCES[kind], name, {"spec": {"template": template}}, client.namespace)
        if kind != "Namespace":
            context.output.line(Detail(self._done) if self.is_detail else self._done)

    @property
    def _done(self) -> str:
        action = Action.CHANGE if self.step.action is Action.REPLACE else self.step.action
        return f"{format_name(name_of(self.document))} {action}"


@dataclass(frozen=True)
class Mark(Operation):
    """Sets labels or annotations of an object. A value of None removes the key."""

    name: ObjectName
    part: Literal["labels", "annotations"]
    values: Mapping[str, str | None]

    def describe(self) -> str:
        verb = "get" if any(self.values.values()) else "lose"
        return f"{format_name(self.name)} would {verb} {', '.join(self.values)}"

    async def run(self, context: Context) -> None:
        kind, name = self.name
        patch = {"metadata": {self.part: self.values}}
        await context.client.api.patch(RESOURCES[kind], name, patch, context.client.namespace)


@dataclass(frozen=True)
class Delete(Operation):
    """Begins to delete an object."""

    name: ObjectName
    # Whether a workload stays until its pods are gone.
    after_pods: bool = False
    is_silent: bool = False

    def describe(self) -> str:
        line = f"{format_name(self.name)} would be removed"
        return Detail(line) if self.is_silent and self.name[0] in WORKLOADS else line

    def summary(self) -> str:
        return "" if self.is_silent else f"{format_name(self.name)} removed"

    async def run(self, context: Context) -> None:
        await context.client.delete(self.name, Propagation.FOREGROUND if self.after_pods else Propagation.BACKGROUND)
        if not self.is_silent:
            context.output.line(self.summary())


@dataclass(frozen=True)
class DeleteUnbound(Operation):
    """Begins to delete a claim without data.

    That is checked again when the operation runs, because the claim may have got a volume after the plan was made.
    """

    name: ObjectName

    def describe(self) -> str:
        return f"{format_name(self.name)} would be removed, unless it gets a volume first"

    async def run(self, context: Context) -> None:
        await unbound_claims.delete(context.client, self.name)


@dataclass(frozen=True)
class AwaitGone(Operation):
    """Waits until a deleted object no longer exists."""

    name: ObjectName
    effect = Effect.WAIT

    def describe(self) -> str:
        return f"{format_name(self.name)} would have to be gone"

    async def run(self, context: Context) -> None:
        await context.rollout.wait_until_gone(self.name)


@dataclass(frozen=True)
class DeleteNamespace(Operation):
    """Deletes the project's namespace, unless it holds objects that are not the project's.

    That is checked when the operation runs, because others may add an object after the plan was made.
    """

    name: ObjectName
    # The record to save outside the namespace, for the project's next deploy.
    record: Record | None

    def describe(self) -> str:
        return f"{format_name(self.name)} would be removed, unless it holds something else"

    async def run(self, context: Context) -> None:
        client, report = context.client, context.output.line
        if reason := await foreign_content(client.api, client.project, client.namespace):
            report(f"Kept: {format_name(self.name)}, because {reason}.")
            return
        try:
            if self.record is not None:
                await saved_records.save(client, self.record)
        except StatusError as error:
            if error.reason != Reason.FORBIDDEN:
                raise
            report(warning("the next apply will not know that this computer's data is out of date; give it --no-data"))
        await client.delete(self.name)
        report(f"{format_name(self.name)} removed")


@dataclass(frozen=True)
class CopyPolicy(Operation):
    """Creates the copy of a NetworkPolicy that was made by hand. Like its original, it is not the project's."""

    document: Document

    def describe(self) -> str:
        return f"{format_name(name_of(self.document))} would be created"

    async def run(self, context: Context) -> None:
        await context.client.apply(self.document, force=False, manager=_MANAGER)


# The field manager of restrictions that an object takes over. Under the project's, the next deploy would remove them.
_MANAGER = "kybern-added-by-hand"


async def _create_protected(client: ProjectClient, manifest: Document, protection: Protection) -> None:
    """Create an Ingress or a Service together with its restrictions, so that it is never open. Raises StatusError."""
    await client.apply(protection.on(manifest), force=False, manager=_MANAGER)
    await client.apply(manifest, force=False)
    # `_MANAGER` gives up the fields that come from the Compose file, or their next edit would be a conflict.
    metadata = {"name": manifest["metadata"]["name"], "annotations": protection.annotations}
    await client.apply({**manifest, "metadata": metadata, "spec": protection.spec}, force=False, manager=_MANAGER)
