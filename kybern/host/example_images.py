"""Images for trying things out, made of this machine's busybox: no registry is needed.

`kybern/hello:1` and `:2` answer over HTTP with their pod's and node's name, and with their version. `kybern/busybox`
is the same with a shell as its command.
"""

from __future__ import annotations

import hashlib
import io
import json
import re
import shutil
import sys
import tarfile
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path

from kybern.command import run
from kybern.errors import UserError
from kybern.formats.image_archive import config_of, image_archive
from kybern.host import crio, installer
from kybern.host.docker_engine import Engine

# POD and NODE come from the Pod's own fields (examples/hello.yaml). The first process of a container gets no default
# action for signals: without the trap, every stop would take the whole grace period.
_HELLO = """\
#!/bin/sh
trap 'exit 0' TERM INT
mkdir -p /www
printf 'hello %s from %s on %s\\n' "$VERSION" "${POD:-$(hostname)}" "${NODE:-somewhere}" > /www/index.html
httpd -f -v -p "${PORT:-8080}" -h /www &
wait
"""
_SOCKETS = {
    installer.DOCKER: Path("/run/docker.sock"),
    installer.CONTAINERD: Path("/run/containerd/containerd.sock"),
    installer.CRI: Path("/run/crio/crio.sock"),
}
_USERS = "root:x:0:0:root:/:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n"
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(frozen=True, slots=True)
class Image:
    """An image of one layer."""

    reference: str
    layer: bytes
    changes: tuple[str, ...]

    @property
    def digest(self) -> str:
        """Changes when anything about the image does."""
        return hashlib.sha256(self.layer + json.dumps(self.changes).encode()).hexdigest()


@lru_cache(maxsize=1)
def images() -> tuple[Image, ...]:
    """All images.

    Raises:
        UserError: when busybox is not installed.
    """
    layer = _layer(_busybox())
    environment = f"ENV PATH={PATH}"
    hello = [
        Image(f"kybern/hello:{n}", layer, (environment, f"ENV VERSION={n}", "EXPOSE 8080", 'CMD ["/bin/hello"]'))
        for n in (1, 2)
    ]
    return *hello, Image("kybern/busybox:1", layer, (environment, 'CMD ["/bin/sh"]'))


def load(socket: Path) -> None:
    """Make sure that an engine has all images.

    Raises:
        UserError: when busybox is not installed, or the engine refuses.
    """
    engine = Engine(socket, timeout=60)
    for image in images():
        if not engine.has_image(image.reference, image.digest):
            label = f"LABEL kybern.io/digest={image.digest}"
            engine.import_image(image.reference, image.layer, [*image.changes, label])


def load_containerd(socket: Path) -> None:
    """Make sure that a containerd has all images for its pods.

    Raises:
        UserError: when busybox is not installed, or containerd refuses.
    """
    ctr = ("ctr", "--address", str(socket), "--namespace", "k8s.io", "images")
    # An image's name says nothing of its content, but its layers' digests do: importing again what is there is quick.
    for image in images():
        archive = image_archive([f"docker.io/{image.reference}"], image.layer, config_of(image.changes))
        result = run([*ctr, "import", "-"], stdin=archive, check=False)
        if result.returncode != 0:
            raise UserError(f"containerd cannot import {image.reference}: {result.stderr.strip()}")


def _load_crio(socket: Path) -> None:
    config = crio.read_config(socket)
    for image in images():
        name = f"docker.io/{image.reference}"
        crio.import_image(config, image_archive([name], image.layer, config_of(image.changes)), name)


def load_into(socket: Path) -> None:
    """Load the images into containerd, CRI-O or a Docker engine, as the socket's name suggests.

    Raises:
        UserError: when busybox is not installed, or the runtime refuses.
    """
    try:
        (load_containerd if "containerd" in socket.name else _load_crio if "crio" in socket.name else load)(socket)
    except OSError as error:
        raise UserError(f"the example images cannot be made: {error}") from error


def _busybox() -> Path:
    path = shutil.which("busybox")
    if path is None:
        raise UserError("busybox is not installed", "apt-get install busybox-static")
    return Path(path).resolve()


def _layer(busybox: Path) -> bytes:
    applets = run([busybox, "--list"]).stdout.split()
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as archive:
        for folder, mode in {"bin": 0o755, "etc": 0o755, "tmp": 0o1777, "www": 0o755, "root": 0o700}.items():
            entry = tarfile.TarInfo(folder)
            entry.type, entry.mode = tarfile.DIRTYPE, mode
            archive.addfile(entry)
        _add(archive, "bin/busybox", busybox.read_bytes(), 0o755)
        for library in _libraries(busybox):
            _add(archive, library.lstrip("/"), Path(library).read_bytes(), 0o755)
        _add(archive, "bin/hello", _HELLO.encode(), 0o755)
        _add(archive, "etc/passwd", _USERS.encode(), 0o644)
        for applet in sorted(set(applets) - {"busybox"}):
            entry = tarfile.TarInfo(f"bin/{applet}")
            entry.type, entry.linkname = tarfile.SYMTYPE, "busybox"
            archive.addfile(entry)
    return out.getvalue()


def _libraries(program: Path) -> list[str]:
    """The shared libraries that a program needs. Debian's installer brings a busybox that is not static."""
    # 1 stands for a static program.
    ldd_output = run(["ldd", program], accept=(1,)).stdout
    return re.findall(r"(/\S+) \(0x", ldd_output)


def _add(archive: tarfile.TarFile, name: str, data: bytes, mode: int) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = len(data), mode
    archive.addfile(entry, io.BytesIO(data))


def main(arguments: list[str] | None = None) -> int:
    """Load the images into the engine that listens at a socket: `python -m kybern.host.example_images [SOCKET]`.

    Without a socket: into the runtime of this machine's node, or the one that a node would use here.
    """
    argv = sys.argv[1:] if arguments is None else arguments
    socket = Path(argv[0]) if argv else _SOCKETS[installer.runtime_in_use()]
    try:
        load_into(socket)
    except UserError as error:
        print(f"{error}{f'; {error.hint}' if error.hint else ''}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
