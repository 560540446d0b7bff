"""Prepares the start of a container: reads its image, fills its volumes, and says what to add to its configuration."""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from kybern import reasons
from kybern.api.records.compose import docker_extras, image_facts, like_docker
from kybern.api.records.compose.like_docker import ContainerRequest, PodRequest
from kybern.api.syntax.file_names import FileName, below
from kybern.api.types import Container as ContainerSpec
from kybern.api.types import Pod
from kybern.api.types.pods import VolumeMount
from kybern.images.platforms import unable_to_run
from node.agent.containers.config import absolute
from node.agent.context import NodeContext
from node.agent.like_docker import emulation, grants, image_config, init, mounted_files, sandbox, users
from node.agent.nodestatus import machine_info
from node.agent.prober import image_check
from node.agent.state.failures import ActionError, ConfigError
from node.agent.state.model import is_live
from node.agent.status.images import own_digest
from node.agent.views import replaced
from node.runtime.interface import (
    ContainerConfig,
    Device,
    Image,
    ImageFiles,
    ImageReader,
    Mount,
    ProcessLimits,
    SandboxConfig,
)
from node.volumes import filling
from node.volumes.fs import tree
from node.volumes.interface import VolumeError

_SHARED_MEMORY = "/dev/shm"  # noqa: S108 - a path in the container
_POLL_INTERVAL = 0.25
# How long a start waits for another container's filling before it says so, and tries again.
_LOCK_TIMEOUT = 60.0
# A folder of an image may hold many gigabytes.
_READ_TIMEOUT = 3600.0


@dataclass(frozen=True, slots=True)
class Prepared:
    """A container's spec and volumes as the image and the request complete them, and what a spec cannot say."""

    spec: ContainerSpec
    volumes: Mapping[str, Path]
    groups: Sequence[int] = ()
    devices: Sequence[Device] = ()
    limits: ProcessLimits | None = None
    labels: Mapping[str, str] = field(default_factory=dict)
    # As the result of `omissions.of_start`.
    omitted: Mapping[str, str] = field(default_factory=dict)
    mounts: Sequence[Mount] = ()
    first_process: init.Init | None = None
    closes_exec_pipes: bool = False
    extras: docker_extras.ContainerExtras = field(default_factory=docker_extras.ContainerExtras)

    def apply(self, config: ContainerConfig) -> ContainerConfig:
        """The configuration with what a spec cannot say."""
        own = (group for group in config.security.supplemental_groups if group not in self.extras.foreign_groups)
        groups = tuple(dict.fromkeys((*own, *self.groups)))
        limits = (
            replace(self.limits or ProcessLimits(), cpuset=self.extras.cpuset) if self.extras.cpuset else self.limits
        )
        if self.first_process is not None:
            config = self.first_process.apply(config)
        return replace(
            config.with_paths(self.mounts, ()) if self.mounts else config,
            devices=[*config.devices, *self.devices],
            security=replace(config.security, supplemental_groups=groups),
            process_limits=limits,
            closes_exec_pipes=self.closes_exec_pipes,
            labels={**config.labels, **self.labels},
        )


class Preparer:
    """Works for one pod. Calls of `prepare` must not overlap."""

    def __init__(self, node: NodeContext, pod: Callable[[], Pod]) -> None:
        self._node = node
        self._pod = pod
        # By container and mount path. As in Docker, a restart does not fill a volume that has been emptied.
        self._filled: set[tuple[str, str]] = set()

    async def for_sandbox(self, config: SandboxConfig) -> SandboxConfig:
        """A sandbox with Docker's sysctls, which does not stand in for an init if the containers can get their own.

        Raises:
            ConfigError: when the request is not valid.
        """
        extras = self._extras()
        if not self._request().containers or self._reader() is None:
            return config
        if await self._node.blocking(sandbox.has_all_ids):
            config = sandbox.with_sysctls(config, extras.domainname)
        if not extras.init:
            return config
        program = await self._node.blocking(init.find_program)
        return config if program is None else replace(config, share_process_namespace=False)

    async def wait_for_others(self, spec: ContainerSpec) -> None:
        """Return once the containers that this container comes after have started, or are ready.

        Raises:
            ConfigError: when the request is not valid.
        """
        for name, state in self._request().containers.get(spec.name, ContainerRequest()).after.items():
            if name == spec.name or all(other.name != name for other in self._pod().spec.containers):
                raise ConfigError(f"the container waits for {name!r}, which is no other container of the pod")
            while not self._has_reached(name, state):  # noqa: ASYNC110 - the worker owns the pod's only event
                await asyncio.sleep(_POLL_INTERVAL)

    def _has_reached(self, name: str, state: str) -> bool:
        pod = self._pod()
        running = {c.id for c in self._node.pleg.seen(pod.uid).containers if c.name == name and is_live(c)}
        ready = {status.container_id.partition("://")[2] for status in pod.status.container_statuses if status.ready}
        return bool(running & ready if state == "ready" else running)

    def only_inspects(self) -> bool:
        """Whether `report_image` would end the start of each of the pod's containers."""
        try:
            names = {name for name, request in self._request().containers.items() if request.inspect_only}
        except ConfigError:
            # The start of the pod reports this.
            return False
        spec = self._pod().spec
        return self._reader() is not None and not spec.init_containers and all(c.name in names for c in spec.containers)

    def hooks(self, name: str, *, is_start: bool) -> Sequence[docker_extras.Hook]:
        """The commands that follow a container's hook `postStart`, or else `preStop`."""
        try:
            applies = name in self._request().containers and self._reader() is not None
            extras = self._extras() if applies else docker_extras.Extras()
        except ConfigError:
            # The start of the container reports this.
            return ()
        return (extras.post_start if is_start else extras.pre_stop).get(name, ())

    async def report_image(self, spec: ContainerSpec, image: Image) -> None:
        """End the start of a container that only asks for the facts about its image.

        Raises:
            ActionError: with the facts as its message, which so becomes the container's status.
        """
        request = self._request().containers.get(spec.name, ContainerRequest())
        if request.inspect_only and (reader := self._reader()) is not None:
            config = image_config.parse(await reader.image_config(image.id))
            platform = image_facts.ImagePlatform(config.platform, machine_info.architecture())
            if unable_to_run([platform.platform], [platform.node]):
                emulated = await self._node.blocking(emulation.architectures)
                platform = image_facts.ImagePlatform(platform.platform, platform.node, tuple(emulated))
            uid = await self._requested_uid(request, reader, image) if self._extras().reports_user else None
            report = image_config.report_of(config, own_digest(spec.image, image), platform, image_facts.ImageUser(uid))
            raise ActionError(image_facts.REASON, report)

    async def prepare(self, spec: ContainerSpec, image: Image, volumes: Mapping[str, Path]) -> Prepared:
        """Carry out a container's request. Without a request, nothing is read or changed.

        Raises:
            ConfigError: when the request or the image breaks a rule, or a volume cannot be filled.
            ContainerRuntimeError: when the runtime cannot read the image.
        """
        pod, of_pod = self._pod(), self._request()
        if (request := of_pod.containers.get(spec.name)) is None:
            return Prepared(spec, volumes)
        if (reader := self._reader()) is None:
            text = f"this node's runtime cannot read images, so the annotation {like_docker.ANNOTATION} is ignored"
            return Prepared(spec, volumes, omitted={reasons.UNLIKE_DOCKER: text})
        limits, devices = grants.process_limits(spec, request), list(grants.devices(pod, spec, of_pod))
        await self._clear_tmpfs(spec, of_pod, volumes)
        config = image_config.parse(await reader.image_config(image.id))
        probe = image_config.probe_of(config, request.health) if spec.readiness_probe is None else None
        labels = {image_check.LABEL: image_check.label_of(probe)}
        mounts = {absolute(m.mount_path): m for m in spec.volume_mounts if m.name not in of_pod.devices}
        unmounted = [path for path in image_config.facts_of(config).volumes if path not in mounts]
        ids = users.Ids()
        try:
            # Their paths serve as the names of these volumes, since no volume of a pod can have such a name.
            own = {path: await self._node.blocking(partial(self._make_folder, spec, path)) for path in unmounted}
            mounts |= {path: VolumeMount(name=path, mount_path=path) for path in own}
            volumes = {**volumes, **own}
            await self._clear_new_disks(spec, volumes)
            empty = await self._empty_volumes(spec, [*map(absolute, request.fill), *own], mounts, volumes)
            fillable = [path for path in empty if path in own or self._node.volumes.may_fill(pod, mounts[path].name)]
            has_names = request.user or request.group or request.groups
            unfilled = []
            if empty or has_names:
                async with self._files(reader, image) as files:
                    if has_names:
                        ids = users.resolve(request, await files.text("/etc/passwd"), await files.text("/etc/group"))
                    for path in fillable:
                        await self._fill(path, volumes[mounts[path].name], await files.folder(path))
                        self._filled.add((spec.name, path))
                    # Nothing is left out where the image has no files.
                    unfilled = [path for path in empty if path not in fillable and await _has_files(files, path)]
        except (OSError, VolumeError) as error:
            raise ConfigError(f"cannot use the image's files: {str(error) or 'reading them takes too long'}") from error
        spec = replaced(users.with_ids(pod, spec, ids), volume_mounts=tuple(mounts.values()))
        omitted = _omitted(unmounted, unfilled)
        await self._set_attributes(spec, volumes, reader, image)
        added = [*await self._marker(), *await self._shared_memory(spec)]
        prepared = Prepared(spec, volumes, ids.groups, devices, limits, labels, omitted, added)
        extras = self._extras().containers.get(spec.name, prepared.extras)
        return await self._with_init(replace(prepared, closes_exec_pipes=True, extras=extras), config)

    async def _with_init(self, prepared: Prepared, image: image_config.ImageConfig) -> Prepared:
        if prepared.spec.name not in self._extras().init:
            return prepared
        if (program := await self._node.blocking(init.find_program)) is not None:
            return replace(prepared, first_process=init.Init(program, image))
        text = "; ".join(filter(None, (prepared.omitted.get(reasons.UNLIKE_DOCKER), init.MISSING)))
        return replace(prepared, omitted={**prepared.omitted, reasons.UNLIKE_DOCKER: text})

    async def _shared_memory(self, spec: ContainerSpec) -> list[Mount]:
        """Docker empties /dev/shm at each start, whereas the sandbox's would keep what a crashed run has left."""
        pod = self._pod()
        is_shared = len(pod.spec.containers) > 1 or pod.spec.init_containers or pod.spec.host_ipc
        if is_shared or any(absolute(mount.mount_path) == _SHARED_MEMORY for mount in spec.volume_mounts):
            return []
        try:
            return [
                Mount(await self._node.blocking(partial(self._node.volumes.new_shared_memory, pod.uid)), _SHARED_MEMORY)
            ]
        except (OSError, VolumeError) as error:
            raise ConfigError(f"cannot mount {_SHARED_MEMORY}: {error}") from error

    async def _marker(self) -> list[Mount]:
        """Programs look for /.dockerenv to choose their folders. Docker itself creates it."""
        if self._node.runtime_version.name == "docker":
            return []
        file = self._node.volumes.pod_dir(self._pod().uid) / "dockerenv"

        def create() -> None:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.touch()
            file.chmod(0o755)

        await self._node.blocking(create)
        return [Mount(file, "/.dockerenv", read_only=True)]

    async def _set_attributes(
        self, spec: ContainerSpec, volumes: Mapping[str, Path], reader: ImageReader, image: Image
    ) -> None:
        # Only the node writes to these volumes, so no file of the host or of another pod can change its owner.
        written = {v.name for v in self._pod().spec.volumes if v.config_map is not None or v.secret is not None}
        mounted = written.intersection(volumes, (mount.name for mount in spec.volume_mounts))
        asked = {name: files for name, files in self._extras().files.items() if name in mounted}
        try:
            needs_user = any(each.owner.yields for files in asked.values() for each in files.values())
            user = await self._uid(spec, reader, image) if needs_user else 0
            for name, files in asked.items():
                await self._node.blocking(partial(mounted_files.set_attributes, volumes[name], files, user))
        except (OSError, VolumeError) as error:
            raise ConfigError(f"cannot set the modes and owners of mounted files: {error}") from error

    async def _uid(self, spec: ContainerSpec, reader: ImageReader, image: Image) -> int:
        """The user that a container starts as. `spec` is the result of `users.with_ids`."""
        if spec.security_context is not None and spec.security_context.run_as_user is not None:
            return spec.security_context.run_as_user
        return await self._requested_uid(ContainerRequest(), reader, image)

    async def _requested_uid(self, request: ContainerRequest, reader: ImageReader, image: Image) -> int:
        """The number of the user that a request names, or else of the image's USER."""
        name = request.user or image.user.partition(":")[0] or "0"
        if users.is_id(name):
            return int(name)
        async with self._files(reader, image) as files:
            return users.resolve(ContainerRequest(user=name), await files.text("/etc/passwd"), "").user or 0

    def _extras(self) -> docker_extras.Extras:
        try:
            return docker_extras.of_annotations(self._pod().metadata.annotations)
        except like_docker.InvalidRequestError as error:
            raise ConfigError(str(error)) from error

    def _request(self) -> PodRequest:
        try:
            return like_docker.of_annotations(self._pod().metadata.annotations)
        except like_docker.InvalidRequestError as error:
            raise ConfigError(str(error)) from error

    def _reader(self) -> ImageReader | None:
        runtime = self._node.runtime
        return runtime if isinstance(runtime, ImageReader) and self._node.runtime_version.reads_images else None

    async def _clear_tmpfs(self, spec: ContainerSpec, request: PodRequest, volumes: Mapping[str, Path]) -> None:
        """Docker gives each start a new tmpfs, so programs do not expect the lock files of a crashed run there."""
        pod = self._pod().spec
        in_memory = {v.name for v in pod.volumes if v.empty_dir is not None and v.empty_dir.medium == "Memory"}
        others = (other for other in (*pod.init_containers, *pod.containers) if other.name != spec.name)
        own = {m.name for m in spec.volume_mounts} - {m.name for other in others for m in other.volume_mounts}
        for name in own.intersection(in_memory, request.tmpfs, volumes):
            try:
                await self._node.blocking(partial(tree.clear, volumes[name]))
            except OSError as error:
                raise ConfigError(f"cannot empty the tmpfs {name}: {error}") from error

    def _make_folder(self, spec: ContainerSpec, path: str) -> Path:
        """The folder for a VOLUME that the pod does not mount. Unlike the runtime's own, it outlives a restart."""
        parent = self._node.volumes.pod_dir(self._pod().uid) / "image-volumes"
        parent.mkdir(0o700, parents=True, exist_ok=True)
        folder = below(parent, FileName(hashlib.sha256(f"{spec.name}:{path}".encode()).hexdigest()))
        if not folder.exists():
            folder.mkdir()
            folder.chmod(0o777)
        return folder

    async def _clear_new_disks(self, spec: ContainerSpec, volumes: Mapping[str, Path]) -> None:
        """Under Docker a new volume or folder is empty, also one that is not filled from the image."""
        for name in {mount.name for mount in spec.volume_mounts}.intersection(volumes):
            if self._node.volumes.may_fill(self._pod(), name):
                await self._node.volumes.probe(volumes[name], partial(filling.clear_new_disk, volumes[name]))

    async def _empty_volumes(
        self, spec: ContainerSpec, paths: Sequence[str], mounts: Mapping[str, VolumeMount], volumes: Mapping[str, Path]
    ) -> list[str]:
        """Those of the mount paths whose volumes are still to be filled."""
        empty = []
        for path in dict.fromkeys(paths):
            mount = mounts.get(path)
            # Somebody may have edited the mounts of a template, and left its annotation as it was.
            if mount is None or mount.sub_path or mount.sub_path_expr or (spec.name, path) in self._filled:
                continue
            folder = volumes.get(mount.name)
            if folder is not None and await self._node.volumes.probe(folder, partial(filling.is_due, folder)):
                empty.append(path)
        return empty

    @asynccontextmanager
    async def _files(self, reader: ImageReader, image: Image) -> AsyncIterator[ImageFiles]:
        async with (
            self._node.volumes.scratch(self._pod().uid) as scratch,
            reader.image_files(image.id, scratch) as files,
            asyncio.timeout(_READ_TIMEOUT),
        ):
            yield files

    async def _fill(self, path: str, volume: Path, source: Path | None) -> None:
        deadline = self._node.clock.monotonic() + _LOCK_TIMEOUT
        try:
            # The container for which the volume was filled may lock it too, for as long as that container runs.
            while not await self._node.blocking(lambda: filling.fill(volume, source) or not filling.is_due(volume)):
                if self._node.clock.monotonic() > deadline:
                    raise ConfigError(f"the volume at {path} is still being filled for another container")
                await asyncio.sleep(_POLL_INTERVAL)
        except OSError as error:
            raise ConfigError(f"cannot fill the volume at {path} from the image: {error}") from error


async def _has_files(image: ImageFiles, path: str) -> bool:
    folder = await image.folder(path)
    return folder is not None and bool(await asyncio.to_thread(os.listdir, folder))


def _omitted(unmounted: Sequence[str], unfilled: Sequence[str]) -> dict[str, str]:
    omitted: dict[str, str] = {}
    if unmounted:
        paths = ", ".join(unmounted)[:500]
        omitted[reasons.VOLUME_NOT_KEPT] = f"the image's VOLUME {paths} has no claim, and is deleted with the pod"
    if unfilled:
        paths = ", ".join(unfilled)[:500]
        omitted[reasons.UNLIKE_DOCKER] = f"the volume at {paths} is of a kind that is not filled from the image"
    return omitted
