"""Stops a namespace's workloads for an export, so that all its claims are read as of one moment."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence

from kybern.admin.moving import discovery, objects
from kybern.admin.reporting import Output
from kybern.admin.waiting import Watched, until
from kybern.api.resources import PODS
from kybern.backups.cluster_state import Stored
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from kybern.formatting import kubectl, several

_SCALED = ("deployments", "statefulsets")
_TIMEOUT = 600.0


def check(every: Sequence[Stored], own: Sequence[Stored]) -> None:
    """Raise UserError if stopping would delete data. `own` are the exported ones of `every` object. Pure."""
    for one in every:
        # The claim of an ephemeral volume is meant to go with its pod.
        if one.plural == objects.CLAIMS and one.deleting and one.controller.get("kind") != "Pod":
            problem = f"claim {one.name} is being deleted, and its files would go with its last pod"
            raise UserError(f"--stop: nothing was changed, because {problem}", "copy them out first, and end that pod")
    for one in (one for one in own if one.plural == "statefulsets"):
        if (one.spec.get("persistentVolumeClaimRetentionPolicy") or {}).get("whenScaled") == "Delete":
            hint = "set its persistentVolumeClaimRetentionPolicy.whenScaled to Retain first"
            raise UserError(f"--stop: nothing was changed, because scaling {one} to 0 would delete its claims", hint)


def _running(own: Sequence[Stored]) -> list[Stored]:
    scaled = (one for one in own if one.plural in _SCALED and one.spec.get("replicas", 1))
    return [*(one for one in own if one.plural == "cronjobs" and not one.spec.get("suspend")), *scaled]


def at_rest(own: Sequence[Stored]) -> list[str]:
    """Warnings about the workloads whose manifests start nothing. Nothing says whether `stop` has done that. Pure."""
    idle = [str(one) for one in own if one.plural in _SCALED and one.spec.get("replicas") == 0]
    suspended = [str(one) for one in own if one.plural == "cronjobs" and one.spec.get("suspend")]
    advice = "If an earlier export with --stop did that, its REPORT.txt has the commands that undo it"
    states = (("0 replicas", idle), ("`suspend: true`", suspended))
    return [f"warning: exported with {state}: {', '.join(names)}. {advice}" for state, names in states if names]


def way_back(own: Sequence[Stored]) -> list[str]:
    """The commands that undo `stop`. Pure."""
    return [
        kubectl(one.namespace, "scale", str(one), f"--replicas={one.spec.get('replicas', 1)}")
        if one.plural in _SCALED
        else resume(one)
        for one in _running(own)
    ]


def resume(cron_job: Stored) -> str:
    """The command that lets a CronJob run again. Pure."""
    return kubectl(cron_job.namespace, "patch", str(cron_job)) + """ -p '{"spec":{"suspend":false}}'"""


async def stop(api: ObjectsClient, namespace: str, own: Sequence[Stored], output: Output) -> list[str]:
    """Scale the workloads to 0, suspend the CronJobs, and wait until the workloads' pods with claims are gone.

    Returns the names of the other pods that may still write to a claim, such as those of a DaemonSet or a Job.

    Raises:
        UserError, StatusError: when they stay.
    """
    for one in _running(own):
        change = {"replicas": 0} if one.plural in _SCALED else {"suspend": True}
        await api.patch(one.resource, one.name, {"spec": change}, namespace)

    async def pods() -> list[Stored]:
        return [objects.stored(PODS, each) for each in await discovery.documents(api, PODS, namespace)]

    left: list[str] = []

    async def have_ended() -> bool:
        nonlocal left
        left = [
            pod.name
            for pod in await pods()
            if pod.controller.get("kind") in ("ReplicaSet", "StatefulSet")
            and objects.claims_of(pod.spec)
            and not pod.finished
        ]
        if left:
            output.progress(f"waiting for {several(left)} to end")
        return not left

    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(_TIMEOUT):
            await until(have_ended, Watched(api, PODS, namespace))
            return objects.writers(await pods(), {one.name for one in own if one.plural == objects.CLAIMS})
    raise UserError(f"{several(left)} did not end within {_TIMEOUT:g} s", "if an operator runs them, stop it first")
