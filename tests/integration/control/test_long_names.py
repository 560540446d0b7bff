"""Workloads with long names work, although the names of their pods, revisions and events are made from them."""

import asyncio
from pathlib import Path

import pytest

from kybern.api import resources
from kybern.clock import run_virtual
from tests.integration.control.served import serving
from tests.integration.control.workloads import CLAIMS, DAEMONS, DATA, JOBS, create, images, kind, names, template
from tests.unit.master.cluster import NAMESPACE, image_patch

# The dash and the dot stand where a derived name is cut.
LONG = {"62": "a" * 62, "dash": "a" * 62 + "-b", "253": "a" * 253, "dot": "a" * 241 + "." + "b" * 11}


def events(world, reason):
    return [event for event in world.client.all(resources.EVENTS) if event["reason"] == reason]


@pytest.mark.parametrize("name", LONG.values(), ids=list(LONG))
@pytest.mark.parametrize("resource", [resources.DEPLOYMENTS, DAEMONS], ids=["Deployment", "DaemonSet"])
def test_a_workload_rolls_out_and_has_events(resource, name):
    async def main():
        async with serving() as world, world.reign("m1"):
            await create(world, resource, name, template=template())
            await world.until(lambda: images(world) == {"v1"})
            await world.client.patch(resource, name, image_patch("v2"), NAMESPACE)
            await world.until(lambda: images(world) == {"v2"})
            assert events(world, "SuccessfulCreate")

    run_virtual(main())


def test_refused_pods_are_reported_once_and_retried_slowly():
    async def main():
        async with serving() as world, world.reign("m1"):
            await create(world, resources.DEPLOYMENTS, "a" * 50, template=template(priorityClassName="missing"))
            await asyncio.sleep(20)
            (event,) = events(world, "FailedCreate")
            assert event["count"] < 20

    run_virtual(main())


def test_the_pods_of_an_indexed_job_keep_the_index_in_their_names():
    async def main():
        async with serving() as world, world.reign("m1"):
            indexed = {"completionMode": "Indexed", "completions": 2, "parallelism": 2}
            await create(world, JOBS, "a" * 61, template=template(restartPolicy="Never"), **indexed)
            await world.until(lambda: len(names(world)) == 2)
            assert [name[:-5] for name in names(world)] == ["a" * 55 + "-0-", "a" * 55 + "-1-"]

    run_virtual(main())


def test_pvc_directory_name_fits_the_file_system(tmp_path):
    async def main():
        async with serving() as world, world.reign("m1"):
            at_once = {"metadata": {"name": "at-once"}, "provisioner": "kybern.io/local"}
            await world.client.create(kind("StorageClass"), {**at_once, "parameters": {"path": str(tmp_path)}})
            claim = {"metadata": {"name": "a" * 253}, "spec": {**DATA["spec"], "storageClassName": "at-once"}}
            await world.client.create(CLAIMS, claim, NAMESPACE)
            await world.until(lambda: bool(world.client.all(kind("PersistentVolume"))))
            return world.client.all(kind("PersistentVolume"))

    (volume,) = run_virtual(main())
    Path(volume["spec"]["local"]["path"]).mkdir()
    assert len(list(tmp_path.glob(f"{volume['metadata']['name']}_{NAMESPACE}_a*"))) == 1
