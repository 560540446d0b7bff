"""A CRI-O of a test's own, from the `crio` on the PATH. It has the methods of `tests.lab.containerd.Containerd`."""

from __future__ import annotations

import contextlib
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import grpc

from kybern import command
from kybern.formats.image_archive import config_of, image_archive
from kybern.host.crio import import_image, read_config
from kybern.pb.cri import runtime_pb2 as pb
from kybern.pb.cri import runtime_pb2_grpc
from kybern.rpc.credentials import DIRECT_OPTIONS
from lab.cluster.crio import configure
from node.runtime.references import normalize
from tests.lab.containerd import PAUSE
from tests.lab.engine import busybox_files, layer_of
from tests.lab.network.hosts import retry
from tests.lab.runtime_process import remove_cgroups, remove_mounts

_TIMEOUT = 120.0


class Crio:
    """A CRI-O in a folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.cgroup_parent = f"/{folder.name}"
        self.socket = folder / "s"
        self.endpoint = f"unix://{self.socket}"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start CRI-O (again), and wait until it answers."""
        arguments = configure(self.folder, self.folder / "root", self.socket, PAUSE)
        with (self.folder / "log").open("ab") as log:
            self._process = subprocess.Popen(["crio", *arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        retry(self._answers, _TIMEOUT)

    def load_busybox(self, name: str = "busybox:latest", *changes: str) -> None:
        config = config_of(["ENV PATH=/usr/sbin:/usr/bin:/sbin:/bin", 'CMD ["sh"]', *changes])
        archive = image_archive([normalize(name)], layer_of(busybox_files()), config)
        import_image(read_config(self.socket), archive, normalize(name))

    def tag(self, name: str, other: str) -> None:
        stored = read_config(self.socket).stored
        command.run(["skopeo", "--insecure-policy", "copy", stored(normalize(name)), stored(normalize(other))])

    def remove_image(self, name: str) -> None:
        with self._channel() as channel:
            request = pb.RemoveImageRequest(image=pb.ImageSpec(image=normalize(name)))
            runtime_pb2_grpc.ImageServiceStub(channel).RemoveImage(request, timeout=_TIMEOUT)

    def signal(self, number: signal.Signals) -> None:
        assert self._process is not None
        self._process.send_signal(number)

    def kill(self) -> None:
        """End CRI-O without a warning. Containers go on."""
        assert self._process is not None
        self._process.kill()
        self._process.wait()

    def close(self) -> None:
        """Remove all that CRI-O has made."""
        if self._process is not None:
            self.kill()
        containers = self.folder / "containers"
        for container in list(containers.glob("*")):
            command.run(["runc", "--root", containers, "delete", "--force", container.name], check=False)
        retry(lambda: remove_cgroups(self.cgroup_parent), _TIMEOUT)
        remove_mounts(self.folder)
        shutil.rmtree(self.folder, ignore_errors=True)

    def _answers(self) -> bool:
        assert self._process is not None
        if self._process.poll() is not None:
            raise RuntimeError((self.folder / "log").read_text()[-2000:])
        read_config(self.socket)
        return True

    def _channel(self) -> grpc.Channel:
        return grpc.insecure_channel(f"unix:{self.socket}", DIRECT_OPTIONS)


@contextlib.contextmanager
def crio() -> Iterator[Crio]:
    """A CRI-O that answers, and is gone afterwards."""
    # The path of a Unix socket has 108 bytes at most, which is too few for pytest's folder.
    daemon = Crio(Path(tempfile.mkdtemp(prefix="kybcrio")))
    try:
        daemon.start()
        yield daemon
    finally:
        daemon.close()
