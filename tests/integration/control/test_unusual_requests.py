"""What kubectl's subcommands and other programs send, and ordinary manifests do not."""

from __future__ import annotations

import asyncio
from decimal import Decimal

import msgspec
import pytest

from kybern.api import printers, quota_usage, resources
from kybern.api.kind import Causes
from kybern.api.kinds import events
from kybern.api.kinds.batch import CRON_JOBS, JOBS
from kybern.api.kinds.certificates import CERTIFICATE_REQUESTS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.api.validation import storage
from kybern.client.interface import PatchType
from tests.integration.apiserver.certificate_requests import request
from tests.integration.control.custom_kinds import CRON, GROUP, SCHEMA, cron
from tests.integration.control.scenarios import define, play
from tests.unit.master.cluster import NAMESPACE


@pytest.mark.parametrize("policy", ["Replace", "Forbid"])
def test_a_run_started_by_hand_is_outside_the_concurrency_policy(policy):
    async def steps(world, api):
        run = {"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "v1"}]}}}
        spec = {"schedule": "* * * * *", "concurrencyPolicy": policy, "suspend": True, "jobTemplate": {"spec": run}}
        made = await world.client.create(CRON_JOBS, {"metadata": {"name": "backup"}, "spec": spec}, NAMESPACE)
        uid = msgspec.json.decode(made)["metadata"]["uid"]
        owner = {"apiVersion": "batch/v1", "kind": "CronJob", "name": "backup", "uid": uid, "controller": True}
        by_hand = {"metadata": {"name": "by-hand", "ownerReferences": [owner]}, "spec": run}
        await world.client.create(JOBS, by_hand, NAMESPACE)
        await world.client.patch(CRON_JOBS, "backup", {"spec": {"suspend": False}}, NAMESPACE)
        await asyncio.sleep(70)
        (active,) = world.client.read(CRON_JOBS, "backup", NAMESPACE)["status"]["active"]
        assert active["name"].startswith("backup-")
        assert world.client.read(JOBS, "by-hand", NAMESPACE) is not None

    play(steps)


def test_objects_go_with_a_definition_that_serves_no_version():
    async def steps(world, api):
        definitions, name = resources.CUSTOM_RESOURCE_DEFINITIONS, f"crontabs.{GROUP}"
        await define(world, SCHEMA)
        await world.client.create(CRON, cron("old"), NAMESPACE)
        unserve = [{"op": "replace", "path": "/spec/versions/0/served", "value": False}]
        await world.client.patch(definitions, name, unserve, type=PatchType.JSON)
        await world.client.delete(definitions, name)
        await world.until(lambda: world.client.read(definitions, name) is None)
        await define(world, SCHEMA)
        assert not (await world.client.list(CRON)).items

    play(steps)


def test_events_have_the_same_table_in_both_groups():
    async def steps(world, api):
        about = {"kind": "Pod", "name": "p", "namespace": NAMESPACE}
        event = {"metadata": {"name": "e"}, "involvedObject": about, "message": "text", "count": 3}
        await world.client.create(resources.EVENTS, event | {"lastTimestamp": "2020-01-01T00:00:00Z"}, NAMESPACE)
        core, new = [
            printers.printer_of(kind).row(await world.client.get(kind, "e", NAMESPACE), world.clock.now()).cells
            for kind in (resources.EVENTS, events.EVENTS)
        ]
        assert new == core
        assert {"pod/p", "text", 3} < set(new)

    play(steps)


@pytest.mark.parametrize("name", ["node-csr-ivwP_x", "jane@example.com"])
def test_a_certificate_request_may_have_any_name(name):
    async def steps(world, api):
        await world.client.create(CERTIFICATE_REQUESTS, request("jane") | {"metadata": {"name": name}})
        stored = await world.client.get(CERTIFICATE_REQUESTS, name)
        assert msgspec.json.decode(stored)["metadata"]["name"] == name

    play(steps)


@pytest.mark.parametrize(("size", "allowed"), [("2Gi", True), ("1Gi", False), ("500Mi", False)])
def test_a_failed_expansion_can_be_lowered_to_above_the_capacity_and_still_counts_for_the_quota(size, allowed):
    status = {"phase": "Bound", "capacity": {"storage": "1Gi"}, "allocatedResources": {"storage": "2Ti"}}
    old, new = ({"spec": {"resources": {"requests": {"storage": s}}}, "status": status} for s in ("2Ti", size))
    causes: Causes = []
    storage.claim_update(new, old, causes)
    assert not causes if allowed else "status.capacity" in msgspec.json.encode(causes).decode()
    assert quota_usage.usage_of(PERSISTENT_VOLUME_CLAIMS, new)["requests.storage"] == Decimal(2 << 40)
