"""Backs claims up before their services get other images, and gives them those files back."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Mapping, Sequence
from datetime import UTC, datetime

import msgspec

from kybern.admin.compose import naming
from kybern.admin.compose.cluster import stopping
from kybern.admin.compose.cluster.objects import (
    CLAIM,
    RESOURCES,
    ProjectClient,
    containers_of,
    name_of,
)
from kybern.admin.compose.cluster.rollout import POLL_INTERVAL
from kybern.admin.compose.cluster.state import State
from kybern.admin.compose.converting import ConvertedProject
from kybern.admin.compose.drafting import keeping
from kybern.admin.compose.mounted import COPY_PREFIX
from kybern.admin.compose.ownership import Document
from kybern.admin.compose.storage.grouping import claims_of
from kybern.admin.volumes.volume_requests import VolumeRequests
from kybern.api.helpers import replication
from kybern.api.helpers.backups import volume_backups, volume_transfers
from kybern.api.helpers.backups.volume_backups import NO_DESTINATION, Backup
from kybern.api.kinds.core.volumes import PROVISIONER
from kybern.api.types import Pod
from kybern.backups import consistency
from kybern.claims import gathering
from kybern.claims.users import pods_of
from kybern.claims.whereabouts import locate
from kybern.config.rules.volume_backup import NEVER
from kybern.errors import UserError
from kybern.formatting import ago, several

Report = Callable[[str], object]

_PROVISIONER = "volume.kubernetes.io/storage-provisioner"
_STOPPED = "services are stopped. The same command tries again, and `kybern compose start` starts them as they were"


class BackupFailedError(UserError):
    """A claim has no backup from before the update. `is_impossible` if the cluster has no destination for any."""

    def __init__(self, claim: str, cause: str) -> None:
        hint = "--no-backup updates without one"
        super().__init__(f"nothing was changed, because the volume {claim} cannot be backed up: {cause}", hint)
        self.cause = cause
        self.is_impossible = cause.startswith(NO_DESTINATION)


def written_claims(workload: Document, services: Collection[str], state: State) -> set[str]:
    """The claims with data that these services of a workload can write to. Pure."""
    volumes = {each["name"]: each for each in workload["spec"]["template"]["spec"].get("volumes", ())}
    mounts = (m for c in containers_of(workload) if c["name"] in services for m in c.get("volumeMounts", ()))
    claims = set()
    for name in (mount["name"] for mount in mounts if not mount.get("readOnly")):
        if name not in volumes:
            claims |= {claim for claim in state.claims if claim.startswith(f"{name}-{name_of(workload)[1]}-")}
        elif source := volumes[name].get("persistentVolumeClaim"):
            claims.add(source["claimName"])
    bound = {name for name, claim in state.claims.items() if claim["spec"].get("volumeName")}
    return {claim for claim in claims & bound if not claim.startswith(COPY_PREFIX)}


def mounts(workload: Document, claims: Collection[str]) -> bool:
    """Whether a workload's pods have one of these claims. Pure."""
    prefixes = keeping.claim_prefixes([workload])
    return any(claim in claims_of(workload) or claim.startswith(prefixes) for claim in claims)


def within_reach(converted: ConvertedProject, services: Collection[str], state: State) -> set[str]:
    """The claims that these services write to, or those that they depend on, whose data they may migrate. Pure."""
    reached, claims = set(services), set()
    for workload in reversed(converted.workloads):
        if reached & keeping.services_of(workload.document):
            claims |= written_claims(workload.document, reached, state)
            reached.update(workload.after)
    return claims


def why_left_out(claim: Document, converted: ConvertedProject) -> str:
    """Why a claim is not backed up before an update; empty if it is. Pure."""
    metadata = claim["metadata"]
    annotations = metadata.get("annotations", {})
    if (CLAIM, metadata["name"]) in converted.external:
        return "it is external, and others may write to it"
    if annotations.get(volume_backups.SCHEDULE) == NEVER:
        return f"its annotation {volume_backups.SCHEDULE} is {NEVER}"
    is_built_in = claim["spec"].get("storageClassName") in ("local", "replicated")
    if not is_built_in and annotations.get(_PROVISIONER) not in (PROVISIONER, replication.PROVISIONER):
        return "its storage class is not one that Kybern backs up"
    return ""


async def back_up(client: ProjectClient, claims: Sequence[str], timeout: float, report: Report) -> dict[str, str]:
    """Back these claims up, and return the id of each one's backup.

    Raises:
        BackupFailedError, StatusError: when that fails.
    """
    requests, moments, noted = VolumeRequests(client.api, client.namespace, lambda _: None), set[str](), {}
    for name in claims:
        try:
            await _wait_until_idle(requests, name, timeout)
            result = await requests.back_up(name, moments)
        except UserError as error:
            raise BackupFailedError(name, str(error)) from error
        last = volume_backups.last_backup((await requests.claim(name)).metadata.annotations)
        if result.phase != "Succeeded" or last is None or not last.id:
            raise BackupFailedError(name, result.message)
        noted[name] = last.id
        report(f"volume {name} backed up: {last.id[:8]}")
        for warning in result.warnings:
            report(f"warning: volume {name}: {warning}")
    return noted


async def spare(client: ProjectClient, noted: Mapping[str, str]) -> None:
    """Keep these backups from expiring, each until its claim gets another. Raises StatusError."""
    for claim, backup in noted.items():
        patch = {"metadata": {"annotations": {volume_backups.KEPT_BACKUP: backup}}}
        await client.api.patch(RESOURCES[CLAIM], claim, patch, client.namespace)


async def _wait_until_idle(requests: VolumeRequests, name: str, timeout: float) -> None:
    """The request of a command that was killed goes on."""
    deadline = asyncio.get_running_loop().time() + timeout
    while asyncio.get_running_loop().time() < deadline:
        claim = await requests.find(name)
        if claim is None or volume_transfers.request_of(claim.metadata.annotations) is None:
            return
        await asyncio.sleep(POLL_INTERVAL)


async def find(client: ProjectClient, noted: Mapping[str, str], report: Report) -> dict[str, Backup]:
    """By claim, the noted backups as the repository has them. It says what their restore gives up.

    Raises:
        UserError, StatusError: when one is gone, or the repository cannot be read.
    """
    listed = await VolumeRequests(client.api, client.namespace, lambda _: None).backups()
    # A tenant can write the history, and an administrator sees the backups of an earlier namespace too.
    by_id = {(backup.claim, backup.id): backup for backup in listed if not backup.earlier}
    if lost := [f"{each[:8]} of {claim}" for claim, each in noted.items() if (claim, each) not in by_id]:
        hint = f"`kybern backup volume list -n {client.namespace}` shows the others"
        raise UserError(
            f"nothing was changed, because the backup from before the update is gone: {several(lost)}", hint
        )
    chosen = {claim: by_id[claim, each] for claim, each in sorted(noted.items())}
    for claim, backup in chosen.items():
        when = f"{backup.time.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC ({ago(backup.time, datetime.now(UTC))} ago)"
        report(f"volume {claim} goes back to the backup {backup.short_id}: what was written after {when} is given up")
    for warning in consistency.restore_warnings(list(chosen.values()), listed):
        report(f"warning: {warning}")
    return chosen


async def check_others(client: ProjectClient, claims: Collection[str], report: Report) -> None:
    """Name those outside the project who would lose writes in a restore.

    Raises:
        UserError, StatusError: when a pod would make the restore fail, which it would do only after the stop.
    """
    facts = stopping.without(await gathering.gather_live(client.api, client.namespace), await stopping.one_offs(client))
    for claim in sorted(claims):
        users = locate(facts, claim).users
        if pods := [user.name for user in users if user.kind == "Pod" and not user.leaving]:
            problem = f"nothing was changed, because the pod {pods[0]} uses the volume {claim}"
            raise UserError(problem, "delete it first; nothing would create it again after the restore")
        if others := sorted({str(user) for user in users if user.writes and user.project != client.project}):
            report(f"warning: what {several(others)} has written to the volume {claim} is given up too")


async def stop(client: ProjectClient, state: State, workloads: Sequence[Document], report: Report) -> None:
    """Stop workloads for a restore, dependents first, and before them every command of `run`.

    Raises:
        UserError, StatusError: when a pod does not end.
    """
    # A command may have a newer image, and would go on migrating the restored data, if only over the network.
    commands = [pod for pod in await stopping.one_offs(client) if pods_of(pod) and len(stopping.names_of(pod)) == 1]
    have_ended = await stopping.end_one_offs(client, commands, None, report)
    if not have_ended or not await stopping.stop_in_order(client, state, list(map(name_of, workloads)), None, report):
        raise UserError("no volume was restored, because a pod may still write to it", _STOPPED)


async def restore(client: ProjectClient, backups: Mapping[str, Backup], timeout: float, report: Report) -> None:
    """Give all these claims their backups, or none. Their present files go to the trash.

    Raises:
        UserError, StatusError: when that fails.
    """
    requests = VolumeRequests(client.api, client.namespace, lambda line: _pass_warning(line, report))
    for claim in backups:
        await _wait_until_idle(requests, claim, timeout)
    fields = {claim: {"action": "restore", "backup": each.id, "overwrite": True} for claim, each in backups.items()}
    documents = {claim: volume_transfers.claim_document(claim, each) for claim, each in backups.items()}
    for claim, result in (await requests.run_together(fields, documents)).items():
        if result.phase != "Succeeded":
            raise UserError(f"no volume was restored, because that has failed for {claim}: {result.message}", _STOPPED)
        report(f"volume {claim}: {result.message}")
        for warning in result.warnings:
            report(f"warning: volume {claim}: {warning}")


def _pass_warning(line: str, report: Report) -> None:
    if ": warning: " in line:
        report(line)


async def touched_claims(client: ProjectClient, state: State, services: Collection[str]) -> set[str]:
    """The claims on which the present images of these services may have run. Raises StatusError."""
    pods = [msgspec.convert(document, Pod) for document in await client.labelled("Pod")]
    claims = set()
    for workload in state.workloads:
        own = [pod for pod in pods if pod.metadata.labels.get(naming.SERVICE) == name_of(workload)[1]]
        for container in (each for each in containers_of(workload) if each["name"] in services):
            new = [p for p in own if any(c.image == container["image"] for c in p.spec.containers)]
            statuses = [s for pod in new for s in pod.status.container_statuses if s.name == container["name"]]
            # Without a pod, nothing says that an earlier one has not run.
            if not new or any(status.container_id or status.restart_count for status in statuses):
                claims |= written_claims(workload, [container["name"]], state)
    return claims
