"""Replaces the parts of the product that reach outside the process, or that depend on the real time."""

import asyncio
import contextlib
import copy
import datetime
import functools
import os
import pickle
import random
import typing
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import msgspec.inspect
import pytest

from cli.compose.cluster.objects import containers_of
from cli.compose.inspected import InspectedImage
from cli.util import trash
from kybern.api.records.compose.image_facts import ImageFacts
from kybern.clock import LoopClock
from node.volumes.fs import tree
from tests.property.master.volumes import docker, programs, rest
from tests.property.master.volumes.edges import blocking, system_call

# Nodes look at DRBD, and commands at the API, less often than in earnest. Those looks would take most of a run's time.
_DRBD_POLL_INTERVAL = 2.0
_COMMAND_POLL_INTERVAL = 0.5
_FOR_EVER_NS = 10**18
_type_info = functools.cache(msgspec.inspect.type_info)
_fields_of = functools.cache(msgspec.structs.fields)
_deepcopy = copy.deepcopy


@contextlib.asynccontextmanager
async def _unconfined(path: Path, *, writable=False, source=None, borrowed=()):
    assert not borrowed
    descriptor = os.open(source or path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield SimpleNamespace(path=path, directory=descriptor)
    finally:
        os.close(descriptor)


async def _run_program(words, **_):
    """The steps run `sync`, and `cp` to copy a replicated volume's files to the trash."""
    await system_call()
    if words[0] == "cp":
        for file in words[-2].iterdir():
            (words[-1] / file.name).write_bytes(file.read_bytes())


async def _inspect(_inspector, converted, _known, _again=()):
    containers = (each for workload in converted.workloads for each in containers_of(workload.document))
    return {each["name"]: InspectedImage(each["image"], ImageFacts()) for each in containers}


def _in_executor(work):
    return asyncio.get_running_loop().run_in_executor(None, work)


async def _open_archive(original, api, item):
    """The command reads the further pieces in a thread. Here there is only one."""
    return iter([next(await original(api, item))])


def _select(_selector, timeout):
    assert timeout is not None, "every task waits, and no timer is set"
    return []


@functools.cache
def _has_members(protocol, kind):
    return all(hasattr(kind, name) for name in typing._get_protocol_attrs(protocol))  # type: ignore[attr-defined]


def _is_instance(plugin, wanted):
    """Python 3.11 collects a protocol's members for each check, and each new leader's scheduler makes hundreds."""
    kind: typing.Any = type(plugin)
    return _has_members(wanted, kind) if getattr(wanted, "_is_protocol", False) else isinstance(plugin, wanted)


def _pickled_copy(value):
    """Commands copy their manifests often. Pickle copies the same values and shared parts, in a quarter of the time."""
    return (
        pickle.loads(pickle.dumps(value, pickle.HIGHEST_PROTOCOL)) if type(value) in (list, dict) else _deepcopy(value)
    )


@contextlib.contextmanager
def in_place(seed, on_removal, engine=None):
    """`on_removal` is told each tree that a daemon is about to delete."""
    rng, remove, engine = random.Random(seed), tree.remove, engine or docker.Docker()

    def observed_removal(root):
        on_removal(root)
        remove(root)

    stand_ins = {
        "secrets.token_hex": lambda size: rng.randbytes(size).hex(),
        "kybern.backoff.random": rng,
        "os.fsync": lambda _: None,
        # The next seven only save time. Nothing but timers and other tasks wakes a task here.
        "selectors.SelectSelector.select": _select,
        "master.scheduler.profile.isinstance": _is_instance,
        "msgspec.inspect.type_info": _type_info,
        "msgspec.structs.fields": lambda kind: _fields_of(kind if isinstance(kind, type) else type(kind)),
        "copy.deepcopy": lambda value, memo=None: _pickled_copy(value) if memo is None else _deepcopy(value, memo),
        "cli.data.volumes.volume_requests.reuse_buffers": lambda: None,
        "master.rest.volume_imports.reuse_buffers": lambda: None,
        # With one password for all runs, its keys are derived only once.
        "kybern.backups.keys.generate": lambda: "password",
        "kybern.backups.repository.TURNS": {},
        "master.controllers.backups.agents.connect_to": rest.connect_to,
        "master.controllers.backups.agents.ask_over": rest.Connection.ask,
        "node.volumes.interface.POOL": SimpleNamespace(run=blocking),
        "node.volumes.fs.tree.remove": observed_removal,
        "node.backup.steps.confined": _unconfined,
        "node.backup.steps.command": SimpleNamespace(run_async=_run_program),
        "node.backup.steps.copy_files": programs.copy_files,
        "node.backup.steps.device_of": str,
        "node.backup.steps.SystemClock": LoopClock,
        "node.backup.trash_steps.packer": SimpleNamespace(run=programs.pack),
        "node.backup.freezer.ContainerFreezer.find_container": lambda *_: system_call(),
        "node.backup.freezer.ContainerFreezer.freeze_container": programs.freeze,
        "node.backup.processes.mapped_files": lambda *_: {},
        "node.backup.scratch.confined": _unconfined,
        "node.backup.volume_reader.mount_points": list,
        # Files have real times. None counts as settled, and the seed decides whether all count as recent.
        "node.backup.contents.CLOCK_LAG_NS": _FOR_EVER_NS,
        "node.backup.volume_reader.RECENT_NS": rng.choice([-_FOR_EVER_NS, _FOR_EVER_NS]),
        "node.agent.images.gc.MIN_AGE": datetime.timedelta(),
        "node.volumes.replicated.replica.POLL_INTERVAL": _DRBD_POLL_INTERVAL,
        "node.volumes.replicated.replicator.POLL_INTERVAL": _DRBD_POLL_INTERVAL,
        "node.volumes.replicated.replicator._MOUNT_INTERVAL": _DRBD_POLL_INTERVAL,
        # A finding only counts the rest of a long list, and the checks need to know which those are.
        "node.health.copies.several": ", ".join,
        "node.health.directories.several": ", ".join,
        "node.health.trash.several": ", ".join,
        "cli.data.volumes.archives.pieces": lambda source, *_: iter([Path(source).read_bytes()]),
        "cli.data.volumes.archives.size_of": lambda source: sum(programs.files_in(Path(source).read_bytes()).values()),
        "cli.data.volumes.volume_requests.in_background": _in_executor,
        "cli.commands.volume.in_background": _in_executor,
        "cli.util.trash.open_archive": functools.partial(_open_archive, trash.open_archive),
        "cli.shared.waiting.POLL_INTERVAL": _COMMAND_POLL_INTERVAL,
        "cli.compose.images.inspection.Inspector.inspect": _inspect,
        "cli.compose.observe.claim_sources.has_docker": lambda: True,
        "cli.compose.execute.claim_import.has_docker": lambda: True,
        "cli.compose.verbs.up.commit_of": lambda _: "",
        "cli.compose.convert.storage.local_docker.containers": list,
        "cli.compose.convert.storage.local_docker.volume_names": lambda: {docker.VOLUME},
        "cli.compose.convert.storage.local_docker.volume_sizes": dict,
        "cli.compose.convert.storage.local_docker.image_names": lambda _: [],
        "cli.compose.convert.storage.local_docker.archive": engine.archive,
        "cli.compose.verbs.move_out_command.has_docker": lambda: True,
        "cli.compose.verbs.move_out_command.blockers": mock.Mock(),
        "cli.compose.convert.storage.docker_volumes.rename": lambda *_: None,
        "cli.compose.convert.storage.docker_volumes.NewVolume": lambda *_, **__: engine,
    }
    with pytest.MonkeyPatch.context() as patch:
        for name, stand_in in stand_ins.items():
            patch.setattr(name, stand_in, raising=not name.endswith(".isinstance"))
        yield
