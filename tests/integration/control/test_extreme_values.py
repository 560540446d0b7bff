"""Whatever the API accepts, informers decode and controllers survive."""

from __future__ import annotations

import asyncio
import logging
from typing import Any

import msgspec
import pytest

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.kinds.autoscaling import SERVED as AUTOSCALING
from kybern.api.kinds.batch import CRON_JOBS, JOBS
from kybern.api.schema import Schema, load
from kybern.api.schema.node import SchemaType
from kybern.client.controller import ControllerContext
from kybern.clock import run_virtual
from kybern.document import Document
from tests.integration.control.served import serving
from tests.unit.master.cluster import World

EXTREMES = [("0001-01-01T00:00:00Z", 80), ("9999-12-31T23:59:59Z", "25%")]


def filled(schema: Schema, moment: str, int_or_string: int | str, depth: int = 0) -> Any:
    """A value with every field of a schema."""
    if schema.quantity or schema.int_or_string:
        return "1Ei" if schema.quantity else int_or_string
    if schema.type is SchemaType.ARRAY and schema.items is not None:
        return [filled(schema.items, moment, int_or_string, depth)]
    if schema.type is SchemaType.OBJECT:
        fields = {"key": schema.additional} if schema.additional else schema.properties
        return {k: filled(v, moment, int_or_string, depth + 1) for k, v in fields.items() if depth < 9}
    by_format = {"date-time": moment, "byte": "YQ==", "int32": 2**31 - 1, "int64": 2**63 - 1}
    by_type = {SchemaType.STRING: "text", SchemaType.BOOLEAN: True, SchemaType.INTEGER: 1, SchemaType.NUMBER: 1.5}
    return by_format.get(schema.format, by_type.get(schema.type, {}))


@pytest.mark.parametrize(("moment", "int_or_string"), EXTREMES)
def test_views_decode_every_field_of_their_schema(moment: str, int_or_string: int | str) -> None:
    async def main() -> ControllerContext:
        async with World().leading() as context:
            await asyncio.sleep(1)
            return context

    watched = list(run_virtual(main()).informers._informers)
    assert len(watched) > 40
    for kind in watched:
        kind.read(msgspec.json.encode(filled(load(kind.resource), moment, int_or_string)))


def with_times(value: Any, moment: str) -> Any:
    if isinstance(value, dict):
        return {k: moment if k.endswith(("Time", "At")) else with_times(v, moment) for k, v in value.items()}
    return [with_times(v, moment) for v in value] if isinstance(value, list) else value


def workloads() -> list[tuple[resources.Resource, Document]]:
    int32, int64 = 2**31 - 1, 2**63 - 1
    containers = [{"name": "c", "image": "i"}]
    limits = {
        "terminationGracePeriodSeconds": int64,
        "tolerations": [{"operator": "Exists", "effect": "NoExecute", "tolerationSeconds": int64}],
    }
    kinds = {r.kind: r for r in resources.built_in().stored()}

    def replicated(name: str) -> Document:
        template = {"metadata": {"labels": {"app": name}}, "spec": {"containers": containers, **limits}}
        return {"selector": {"matchLabels": {"app": name}}, "template": template, "minReadySeconds": int32 - 1}

    def job(image: str) -> Document:
        pod = {"containers": [{"name": "c", "image": image}], "restartPolicy": "Never", **limits}
        return {
            "template": {"spec": pod},
            "activeDeadlineSeconds": int64,
            "ttlSecondsAfterFinished": int32,
            "backoffLimit": int32,
        }

    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "w0"}
    specs = [
        (kinds["Deployment"], {**replicated("a"), "progressDeadlineSeconds": int32, "revisionHistoryLimit": int32}),
        (kinds["StatefulSet"], replicated("b")),
        (kinds["DaemonSet"], replicated("c")),
        *((JOBS, job(image)) for image in ("i", "ends", "dies")),
        (CRON_JOBS, {"schedule": "* * * * *", "timeZone": "Pacific/Kiritimati", "startingDeadlineSeconds": int64,
                     "jobTemplate": {"spec": job("ends")}}),
        (kinds["PodDisruptionBudget"], {"selector": {}, "minAvailable": int32}),
        (kinds[AUTOSCALING[0].kind], {"scaleTargetRef": target, "maxReplicas": int32}),
    ]  # fmt: skip
    return [(resource, {"metadata": {"name": f"w{n}"}, "spec": spec}) for n, (resource, spec) in enumerate(specs)]


@pytest.mark.parametrize("moment", [moment for moment, _ in EXTREMES])
def test_controllers_survive_extreme_times_and_numbers(moment: str, caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with serving(nodes=1) as world, world.reign("m1"):
            for resource, document in workloads():
                await world.client.create(resource, document, "default")
            await asyncio.sleep(65)
            changed = set()
            for resource in (*{r for r, _ in workloads()}, resources.PODS, resources.REPLICA_SETS, resources.NODES):
                for document in world.client.all(resource):
                    name, namespace = document["metadata"]["name"], document["metadata"].get("namespace", "")
                    patch = {"status": with_times(document.get("status") or {}, moment)}
                    try:
                        await world.client.patch(resource, name, patch, namespace, subresource="status")
                        changed.add(resource.kind)
                    except StatusError as error:
                        assert error.code in (404, 422)
            assert {"Pod", "CronJob", "Deployment", "Node"} <= changed
            await asyncio.sleep(65)
            for resource in {r for r, _ in workloads()}:
                for name in [document["metadata"]["name"] for document in world.client.all(resource)]:
                    await world.client.patch(resource, name, {"metadata": {"labels": {"a": "b"}}}, "default")
            for pod in world.pods():
                await world.client.delete(resources.PODS, pod["metadata"]["name"], "default")
            await asyncio.sleep(30)

    run_virtual(main())
    assert not [record.getMessage() for record in caplog.records if record.levelno >= logging.ERROR]
