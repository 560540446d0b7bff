"""A machine with the fake DRBD whose files are real, so that the node's own code can work on them.

The `data` of a copy is a link to a directory, which stands for its file system. Connected copies link to the same
directory. When they part, the copy that is not mounted gets a clone.
"""

import asyncio
import shutil
import tempfile
from pathlib import Path

from kybern.api.records.replication import FILES, is_replicated
from node.volumes.replicated.protocol import Disk, Link
from tests.property.master.volumes import edges
from tests.property.master.volumes.disks import SizedDisk
from tests.property.master.volumes.store import VOLUMES_DIR
from tests.property.node.replication import kernel
from tests.unit.node.volumes.fake_drbd import FakeMachine

_KERNEL_DELAY = 0.3


class Machine(FakeMachine):
    def __init__(self, name, machines, folder, disk_size):
        super().__init__(name, machines)
        self._folder = folder
        self.volumes_dir = folder / name / "volumes"
        self.data_dir = folder / name / "node"
        self.data_dir.mkdir(parents=True)
        self.disk = SizedDisk(self.volumes_dir, disk_size)
        # By pod uid. Containers outlast their agent.
        self.containers = {}
        self._timer = None

    def path(self, path_in_api):
        return Path(path_in_api.replace(VOLUMES_DIR, str(self.volumes_dir)))

    def is_frozen(self, directory):
        """Whether a write to a volume's directory would wait for DRBD."""
        if self.devices and is_replicated(directory):
            for minor, device in self.devices.items():
                if device.folder == str(directory.parents[1]) and (side := self.side(minor)).mounted:
                    return side.frozen or side.disk is Disk.NONE or (side.link is Link.CONNECTED and not device.wire)
        return False

    def directories(self, folder=None):
        """Each directory that can hold a volume's files, with the folder of its copy if it is replicated."""
        return _directories_in(folder or self.volumes_dir, None)

    def files_in_copy(self, folder_in_api):
        return _files_in(self.path(folder_in_api) / "data")

    def power_cut(self):
        self.containers.clear()
        for device in self.devices.values():
            if device.folder:
                Path(device.folder, "mount").unlink(missing_ok=True)
        super().power_cut()

    # --- the kernel

    def tick(self):
        self._timer = None
        for minor in self.devices:
            self.change(minor, lambda pair: next(kernel.by_itself(pair), None))

    def wake(self):
        self._timer = self._timer or asyncio.get_running_loop().call_later(_KERNEL_DELAY, self.tick)

    def change(self, minor, change):
        other, was_behind = self._partner(minor), self.side(minor).disk is Disk.INCONSISTENT
        if not super().change(minor, change):
            return False
        self.wake()
        if isinstance(other, Machine):
            other.wake()
            self._replicate(minor, other, was_behind=was_behind)
        return True

    def _replicate(self, minor, other, *, was_behind):
        ours, theirs = (Path(machine.devices[minor].folder, "data") for machine in (self, other))
        here, there, wire = self.side(minor), other.side(minor), self.devices[minor].wire
        in_step, shared = wire and here.disk is there.disk is Disk.UP_TO_DATE, ours.readlink() == theirs.readlink()
        if in_step and not shared:
            # The model has no history of generations, by which DRBD would find the newer of two secondaries.
            follows = was_behind or (there.primary, len(_files_in(theirs))) > (here.primary, len(_files_in(ours)))
            source, target = (theirs, ours) if follows else (ours, theirs)
            _link(target, source.readlink())
        elif shared and not in_step:
            clone = shutil.copytree(ours.readlink(), self._new_file_system(), dirs_exist_ok=True)
            _link(theirs if here.mounted else ours, clone)
        elif wire and {here.disk, there.disk} == {Disk.INCONSISTENT, Disk.UP_TO_DATE}:
            # A copy that is being overwritten cannot be read.
            _link(ours if here.disk is Disk.INCONSISTENT else theirs, self._new_file_system())

    def _new_file_system(self):
        return tempfile.mkdtemp(dir=self._folder)

    # --- as a host

    async def write(self, path, text):
        await edges.system_call()
        await super().write(path, text)
        if not path.startswith("/sys/"):
            Path(path).write_text(text)  # noqa: ASYNC240

    async def run(self, *words, check=True):
        await edges.system_call()
        done = await super().run(*words, check=check)
        if "resume-sync" in words:
            # The resynchronization goes on in the kernel of either machine.
            for machine in self.machines.values():
                assert isinstance(machine, Machine)
                machine.wake()
        return done

    def _program(self, program, *words):
        if (output := super()._program(program, *words)) is None:
            return None
        paths = [Path(word) for word in words if word.startswith("/")]
        match program:
            case "mkdir":
                for path in (path for path in paths if path.name != "mount"):
                    path.mkdir(parents=True, exist_ok=True)
            case "ln":
                _link(paths[0], words[-2])
            case "fallocate" if paths[0].name == "data" and not paths[0].exists():
                _link(paths[0], self._new_file_system())
            case "mount":
                _link(paths[-1], "data")
            case "mv":
                paths[0].rename(paths[1])
            case "rm" | "umount":
                for path in paths:
                    _remove(path)
        return output


def _link(path, target):
    path.unlink(missing_ok=True)
    path.symlink_to(target)


def _remove(path):
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def _files_in(file_system):
    return {name for directory, _ in _directories_in(file_system / FILES, None) for name in edges.names_in(directory)}


def _directories_in(folder, copy):
    for name in edges.names_in(folder):
        if name == ".trash":
            for entry in edges.names_in(folder / name):
                yield from _directories_in(folder / name / entry, copy)
        elif name.endswith("_replicated"):
            yield from _directories_in(folder / name / "data" / FILES, folder / name)
        elif name == "disk2":
            yield from _directories_in(folder / name, copy)
        elif name.startswith("pvc-"):
            yield folder / name, copy
