"""Sets up, refreshes and tears down a pod's volumes.

Everything is under `DATA_DIR/pods/UID`, so a restarted agent finds it again and can clean up after deleted pods.
`node.volumes.kubelet_layout` shows the volumes to other programs.
"""

from __future__ import annotations

import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from typing import TypeVar

from kybern import presence
from kybern.api import quantity
from kybern.api.errors import StatusError
from kybern.api.pod_resources import of_whole_pod
from kybern.api.records.compose import docker_extras, like_docker
from kybern.api.syntax.file_names import FileName, below
from kybern.api.types import Pod, PodSpec
from kybern.api.types.pods import EmptyDirSource, ImageSource, Volume
from kybern.clock import Clock
from node.kept_files import Stamp, stamp
from node.volumes import host_path, kubelet_layout, sub_path
from node.volumes.csi import CsiVolumes
from node.volumes.fs import tree
from node.volumes.interface import Blocking, HostFacts, Mounter, Sources, VolumeError
from node.volumes.kubelet_layout import KubeletLayout
from node.volumes.persistent import PersistentVolumes, Read, claim_of
from node.volumes.placement import Placement, has_started
from node.volumes.projected import atomic_writer
from node.volumes.projected.sources import FileCollector, FileOwner, check_size, size_of
from node.volumes.staleness import report_stale

T = TypeVar("T")

# Lays out the files of an image in a directory.
SetUpImage = Callable[[Pod, ImageSource, Path], Awaitable[Path]]

log = logging.getLogger(__name__)


class VolumeManager:
    """Set-up and tear-down are idempotent. Calls for one pod must not overlap; those for different pods may."""

    def __init__(
        self,
        data_dir: Path,
        sources: Sources,
        host: HostFacts,
        clock: Clock,
        mounter: Mounter,
        blocking: Blocking,
        read: Read,
        image: SetUpImage,
        csi: CsiVolumes,
        layout: KubeletLayout | None = None,
    ) -> None:
        self._csi = csi
        self._layout = layout
        self.sources = sources
        self._pods = data_dir / "pods"
        self._collector = FileCollector(sources, host, clock)
        self._memory_bytes = host.memory_bytes
        self._image = image
        self.placement = Placement(host.name, data_dir, sources, clock, blocking)
        self.persistent = PersistentVolumes(read, mounter, blocking, csi, self.placement)
        self._mounter = mounter
        # By pod and volume, a hash of the files as last written: most refreshes need not touch the disk.
        self._written: dict[str, dict[str, int | None]] = {}
        # In the same way, the stamp of each of those files by its path. It shows what something else has changed.
        self._stamps: dict[str, dict[str, dict[str, Stamp]]] = {}
        self._sizes: dict[str, dict[str, int]] = {}
        self._blocking = blocking
        # Grows file systems whose volumes were expanded while no pod had them; a container may need the room to start.
        self.grow: Callable[[Pod], Awaitable[None]] | None = None

    def pod_dir(self, uid: str) -> Path:
        """The pod's directory."""
        if not uid or "/" in uid or uid.startswith("."):
            raise VolumeError(f"{uid!r} cannot be the uid of a pod")
        return below(self._pods, FileName(uid))

    async def known(self) -> set[str]:
        """The uids of the pods that have a directory."""

        def read() -> set[str]:
            return {p.name for p in self._pods.iterdir()} if presence.is_dir(self._pods) else set()

        return await self._blocking(read)

    async def set_up(self, pod: Pod) -> dict[str, Path]:
        """Make all volumes of a pod; the result maps their names to paths of the host.

        Raises:
            VolumeError: naming the volume and what is wrong.
        """
        paths: dict[str, Path] = {}
        failure: VolumeError | None = None
        for volume in pod.spec.volumes:
            # Containers may be running: their tokens must stay fresh while another volume fails.
            if failure is not None and not (_is_projected(volume) and has_started(pod)):
                continue
            try:
                with _mount_error_for(volume):
                    paths[volume.name] = await self._set_up_one(pod, volume)
            except VolumeError as error:
                failure = failure or error
        if failure is not None:
            raise failure
        if self.grow is not None and not has_started(pod):
            await self.grow(pod)
        await self._show(pod, paths)
        return paths

    async def verify(self, pod: Pod) -> dict[str, Path]:
        """Before a container starts: check that the volumes from outside the pod answer and hold the same data.

        Returns the paths of those that were checked. It may take long, so the caller holds nothing that other pods
        need. Unlike other calls, it may overlap with `refresh`.

        Raises:
            VolumeError: naming the volume and what is wrong.
        """
        paths = {}
        for volume in pod.spec.volumes:
            with _mount_error_for(volume):
                if volume.host_path is not None:
                    source = Path(volume.host_path.path)
                    await self.probe(source, partial(host_path.responds, source))
                elif _is_persistent(pod, volume):
                    path = self._volume_dir(pod.uid, volume.name)
                    paths[volume.name] = await self.persistent.verify(pod, volume, path)
        if paths:
            await self._show(pod, paths)
        return paths

    async def _show(self, pod: Pod, paths: Mapping[str, Path]) -> None:
        """Containers do not need the kubelet's layout, so a failure does not keep them from starting."""
        if (layout := self._layout) is None:
            return

        def add() -> None:
            # By this one the other is found again, should the pod be deleted while no agent runs.
            self.pod_dir(pod.uid).mkdir(parents=True, exist_ok=True)
            layout.add(pod.uid)

        with _logged(pod):
            await self._blocking(add)
        for volume in pod.spec.volumes:
            place = kubelet_layout.place_of(volume) or self.persistent.place_of(pod.uid, volume.name)
            if place and (path := paths.get(volume.name)) is not None:
                with _logged(pod):
                    await self.probe(path, partial(layout.show, pod.uid, place, path))

    async def probe(self, path: Path, work: Callable[[], T]) -> T:
        """Run short blocking work on a volume's path.

        Raises:
            VolumeError: when its file system does not answer in time.
        """
        return await self.placement.prober.run(path, work)

    async def refresh(self, pod: Pod) -> None:
        """Bring the files of a pod's volumes up to date; what cannot be read stays as it was."""
        for volume in pod.spec.volumes:
            if volume.name not in self._written.get(pod.uid, ()):
                continue
            path = self._volume_dir(pod.uid, volume.name)
            try:
                await self._write(pod, volume, path)
            except (VolumeError, StatusError, OSError) as error:
                log.info("cannot refresh volume %s of pod %s: %s", volume.name, pod.key, error)
                report_stale(pod, f"volume {volume.name}", error)
        await self._csi.republish(pod)

    def pin(self, uid: str, container: str, index: int, volume: Path, part: str) -> Path:
        """The host path for a container's mount with a subPath. Blocks.

        Raises:
            VolumeError: when it leads out of the volume.
            OSError: when it cannot be opened or created.
        """
        target = below(self.pod_dir(uid) / "sub-paths", FileName(container), FileName(str(index)))
        sub_path.pin(volume, part, target, self._mounter, create=not self.persistent.is_read_only(uid, volume))
        return target

    def new_shared_memory(self, uid: str) -> Path:
        """An empty tmpfs like Docker's /dev/shm, in the place of the pod's last one. Blocks; raises OSError."""
        folder = self.pod_dir(uid) / "shared-memory"
        self._mounter.unmount_below(folder)
        self._tmpfs(folder, like_docker.SHARED_MEMORY_BYTES, like_docker.TmpfsOptions())
        return folder

    def may_fill(self, pod: Pod, name: str) -> bool:
        """Whether the node may put an image's files and owners into a volume that is set up.

        These are the volumes that `fsGroup` would hand over to the pod as well. Host paths and NFS shares are not.
        """
        on_disk = (v.name for v in pod.spec.volumes if v.empty_dir is not None and not v.empty_dir.medium)
        return name in on_disk or self.persistent.is_ownable(pod.uid, name)

    @asynccontextmanager
    async def scratch(self, uid: str) -> AsyncIterator[Path]:
        """An empty directory that only the agent can enter. A pod has one at a time."""
        folder = self.pod_dir(uid) / "scratch"

        def remove() -> None:
            self._mounter.unmount_below(folder)
            tree.remove(folder)

        await self._blocking(remove)
        await self._blocking(lambda: folder.mkdir(0o700, parents=True))
        try:
            yield folder
        finally:
            await self._blocking(remove)

    async def tear_down(self, uid: str) -> None:
        """Unmount and remove everything of a pod.

        Raises:
            VolumeError: when something cannot be unmounted or removed.
        """
        self._collector.forget(uid)
        self.persistent.forget(uid)
        self._written.pop(uid, None)
        self._stamps.pop(uid, None)
        self._sizes.pop(uid, None)
        root = self.pod_dir(uid)
        if await self._blocking((root / "sub-paths").exists):
            # They would keep a driver's volume busy.
            await self._blocking(lambda: self._mounter.unmount_below(root / "sub-paths"))
        await self._csi.tear_down(uid)

        def remove() -> None:
            if self._layout is not None:
                self._layout.remove(uid)
            if not presence.exists(root):
                return
            self._mounter.unmount_below(root)
            try:
                tree.remove(root)
            except OSError as error:
                raise VolumeError(f"cannot remove {error.filename}: {error.strerror}") from error

        await self._blocking(remove)

    # --- one volume

    def _volume_dir(self, uid: str, name: str) -> Path:
        return below(self.pod_dir(uid) / "volumes", FileName(name))

    async def _set_up_one(self, pod: Pod, volume: Volume) -> Path:
        request = like_docker.of_annotations(pod.metadata.annotations)
        if volume.host_path is not None:
            source = volume.host_path
            if volume.name in request.devices and not await self.probe(Path(source.path), Path(source.path).exists):
                # A missing host path is otherwise created as a directory, which would be in the device's way.
                raise VolumeError(f"this node has no device {source.path}")
            return await self.probe(Path(source.path), lambda: host_path.prepare(Path(source.path), source.type))
        path = self._volume_dir(pod.uid, volume.name)
        if _is_persistent(pod, volume):
            return await self.persistent.set_up(pod, volume, path)
        if volume.image is not None:
            return await self._image(pod, volume.image, path)
        if volume.empty_dir is not None:
            empty = volume.empty_dir
            group = pod.spec.security_context.fs_group
            if empty.medium == "Memory" and volume.name in request.tmpfs:
                # Without a size, it has the kernel's, as under Docker. Its pages count towards the memory limit anyway.
                size = tmpfs_size(pod.spec, empty, self._memory_bytes) if empty.size_limit else None
                await self._blocking(lambda: self._tmpfs(path, size, request.tmpfs[volume.name]))
            else:
                await self._blocking(lambda: self._empty_dir(path, pod.spec, empty, group))
            return path
        if not _is_projected(volume):
            raise VolumeError("volumes of this kind are not supported on this node")
        await self._blocking(lambda: self._files_dir(path, in_memory=volume.config_map is None))
        self._written.setdefault(pod.uid, {})[volume.name] = None
        try:
            await self._write(pod, volume, path)
        except StatusError as error:
            # While the API is unavailable, keep the files from before the agent's restart.
            if await self._blocking(lambda: atomic_writer.current(path)) is None:
                raise
            log.info("volume %s of pod %s stays as it is: %s", volume.name, pod.key, error)
        return path

    async def _write(self, pod: Pod, volume: Volume, path: Path) -> None:
        files = await self._collector.collect(pod, volume, _owner(pod))
        sizes = self._sizes.setdefault(pod.uid, {})
        size = size_of(files)
        check_size(sum(sizes.values()) - sizes.get(volume.name, 0) + size)
        sizes[volume.name] = size
        written, digest = self._written[pod.uid], hash(tuple(files.items()))
        stamps = self._stamps.setdefault(pod.uid, {})
        is_new = written[volume.name] != digest
        if is_new or any(stamp(file) != was for file, was in stamps[volume.name].items()):
            written[volume.name] = None
            # Writing the files anew would empty a folder that a running container has mounted with a subPath.
            any_mode = docker_extras.ANNOTATION in pod.metadata.annotations
            write = atomic_writer.write if is_new else atomic_writer.repair
            await self._blocking(lambda: write(path, files, any_mode=any_mode))
            stamps[volume.name] = await self._blocking(lambda: atomic_writer.stamps(path, files))
            written[volume.name] = digest

    def _files_dir(self, path: Path, *, in_memory: bool) -> None:
        path.mkdir(parents=True, exist_ok=True)
        if in_memory:
            # Secrets never reach a disk.
            self._mounter.mount_tmpfs(path, None, 0o755)

    def _tmpfs(self, path: Path, size: int | None, options: like_docker.TmpfsOptions) -> None:
        words = ["nosuid", "nodev", "exec" if options.executable else "noexec"]
        words += [f"mode={options.mode:o}", f"uid={options.uid}", f"gid={options.gid}"]
        path.mkdir(parents=True, exist_ok=True)
        self._mounter.mount("tmpfs", path, "tmpfs", words if size is None else [*words, f"size={size}"])

    def _empty_dir(self, path: Path, spec: PodSpec, source: EmptyDirSource, group: int | None) -> None:
        # After a reboot the directory exists, but its tmpfs is new.
        created = not (path.is_mount() if source.medium else presence.is_dir(path))
        path.mkdir(parents=True, exist_ok=True)
        if source.medium == "Memory":
            self._mounter.mount_tmpfs(path, tmpfs_size(spec, source, self._memory_bytes), 0o777)
        elif source.medium:
            raise VolumeError(f"the medium {source.medium!r} is not supported on this node")
        if created:
            # A tmpfs is sticky, as /tmp is: programs such as Ruby refuse a temporary directory that is not.
            mode = 0o1777 if source.medium else 0o777
            if source.mode is not None:
                mode = source.mode & 0o1777
            path.chmod(mode)
            if group is not None:
                os.chown(path, -1, group)
                # The group may write whatever the mode, and new files belong to it, too.
                path.chmod(mode | 0o2770)


def tmpfs_size(spec: PodSpec, source: EmptyDirSource, node_bytes: int) -> int | None:
    """As under a kubelet, the least of the volume's limit, the pod's and the node's memory; None if none is known."""
    limits = (quantity.whole(source.size_limit), _memory_limit(spec), node_bytes)
    return min((limit for limit in limits if limit > 0), default=None)


def _memory_limit(spec: PodSpec) -> int:
    """What a pod's containers may have at once; 0 if one of them has no limit."""
    if own := quantity.whole(of_whole_pod(spec).limits.get("memory")):
        return own
    running = peak = 0
    for number, container in enumerate((*spec.init_containers, *spec.containers)):
        if not (limit := quantity.whole(container.resources.limits.get("memory"))):
            return 0
        peak = max(peak, running + limit)
        if number >= len(spec.init_containers) or container.restart_policy == "Always":
            running += limit
    return peak


@contextmanager
def _mount_error_for(volume: Volume) -> Iterator[None]:
    try:
        yield
    except (VolumeError, StatusError, OSError, like_docker.InvalidRequestError) as error:
        text = error.strerror or error if isinstance(error, OSError) else error
        raise VolumeError(f'MountVolume.SetUp failed for volume "{volume.name}" : {text}') from error


@contextmanager
def _logged(pod: Pod) -> Iterator[None]:
    try:
        yield
    except (VolumeError, OSError) as error:
        log.warning("backup tools will not find all volumes of pod %s in kubelet_dir: %s", pod.key, error)


def _is_persistent(pod: Pod, volume: Volume) -> bool:
    return volume.nfs is not None or volume.csi is not None or bool(claim_of(pod, volume))


def _is_projected(volume: Volume) -> bool:
    return any(s is not None for s in (volume.config_map, volume.secret, volume.downward_api, volume.projected))


def _owner(pod: Pod) -> FileOwner:
    context = pod.spec.security_context
    users: set[int | None] = set()
    for container in (*pod.spec.init_containers, *pod.spec.containers):
        own = container.security_context
        users.add(own.run_as_user if own is not None and own.run_as_user is not None else context.run_as_user)
    return FileOwner(users.pop() if len(users) == 1 else None, context.fs_group)
