"""Asks this computer's Docker for its containers and volumes, and reads a volume or a folder. Functions block."""

from __future__ import annotations

import contextlib
import os
import re
import socket
import subprocess
import tempfile
from collections.abc import Callable, Generator, Iterator, Sequence
from pathlib import Path
from urllib.parse import urlsplit

import msgspec

from cli.compose import naming
from cli.compose.convert.storage.model import DockerVolume
from kybern.errors import UserError
from kybern.formats.tar import PIECE_BYTES, widen
from kybern.formatting import sentence

_TIMEOUT = 60.0
_EMPTY_ARCHIVE = bytes(1024)
_UNITS = ("B", "kB", "MB", "GB", "TB")
_FORMAT = (
    '{"name":{{json .Name}},"running":{{.State.Running}},"labels":{{json .Config.Labels}},"mounts":{{json .Mounts}},'
    '"image":{{json .Config.Image}},"image_id":{{json .Image}},"hostname":{{json .Config.Hostname}}}'
)
_DIGESTS = "{{.Id}}{{range .RepoDigests}} {{.}}{{end}}"
# Docker Desktop's virtual machine mounts this computer's folders below this path.
_DESKTOP_PREFIX = "/host_mnt"


class DockerError(UserError):
    """The `docker` command has failed."""

    @property
    def is_stopped(self) -> bool:
        """Whether the error says that Docker's daemon is not running, in which case no container runs either."""
        return "daemon running" in str(self) or "daemon is running" in str(self)


class Mount(msgspec.Struct, frozen=True, rename="pascal"):
    """A mount as `docker inspect` prints it. Only a volume has a name."""

    name: str = ""
    source: str = ""
    destination: str = ""
    writable: bool = msgspec.field(default=True, name="RW")


class Container(msgspec.Struct, frozen=True):
    """A container, which may be stopped."""

    name: str
    running: bool
    labels: dict[str, str] | None
    mounts: list[Mount] | None
    # The image name that the container was created with. That tag may point to another image by now.
    image: str = ""
    image_id: str = ""
    hostname: str = ""

    def service_in(self, project: str) -> str:
        """Return the container's service, or "" unless Docker Compose created it for a service of this project."""
        labels = self.labels or {}
        is_own = naming.label(labels.get("com.docker.compose.project", "")) == naming.label(project)
        is_service = labels.get("com.docker.compose.oneoff") != "True"
        return labels.get("com.docker.compose.service", "") if is_own and is_service else ""


def containers() -> list[Container]:
    """Return all containers, including stopped ones. Raises DockerError."""
    while identifiers := docker("ps", "--all", "--quiet").split():
        try:
            lines = docker("container", "inspect", f"--format={_FORMAT}", *identifiers)
        except DockerError as error:
            # Try again if a container was removed between the two commands.
            if "No such container" not in str(error):
                raise
        else:
            return msgspec.json.Decoder(Container).decode_lines(lines)
    return []


def writers(source: Path | DockerVolume, among: Sequence[Container]) -> list[str]:
    """Return the names of the running containers that may write to a path or volume."""
    return mounting(source, [container for container in among if container.running])


def mounting(source: Path | DockerVolume, among: Sequence[Container]) -> list[str]:
    """Return the names of the containers with a writable mount of a volume, or of a path or its parent or child."""

    def reaches(mount: Mount) -> bool:
        if isinstance(source, DockerVolume):
            return mount.name == source.name
        mounted, path = Path(mount.source.removeprefix(_DESKTOP_PREFIX)).resolve(), source.resolve()
        # Ignore a mount of `/`: such a container monitors the machine, and does not own the data.
        if not mount.source or mounted == Path("/"):
            return False
        return mounted.is_relative_to(path) or path.is_relative_to(mounted)

    return [c.name.lstrip("/") for c in among if any(m.writable and reaches(m) for m in c.mounts or ())]


def repository_digests(image: str) -> list[str]:
    """Return an image's names of the form `REPOSITORY@DIGEST`, or none if Docker lacks it. Raises DockerError."""
    return image_names(image)[1:]


def image_names(image: str) -> list[str]:
    """Return an image's id followed by its names with digests, or none if Docker lacks it. Raises DockerError."""
    return _inspect_image(image, _DIGESTS).split()


def architecture_of(image: str) -> str:
    """Return the CPU architecture of an image in Docker, or "" if Docker lacks it. Raises DockerError."""
    return _inspect_image(image, "{{.Architecture}}").strip()


def _inspect_image(image: str, template: str) -> str:
    try:
        return docker("image", "inspect", f"--format={template}", "--", image)
    except DockerError as error:
        # Podman's `docker` command says "image not known".
        if not re.search("no such (image|object)|image not known", str(error), re.IGNORECASE):
            raise
        return ""


def engine_name() -> str:
    """Return a name for the engine that the `docker` command talks to, with its address, for messages."""
    return f"Docker at {address}" if (address := _address()) else "Docker"


def is_on_another_machine() -> bool:
    """Return whether the engine runs on another host, so that its containers do not mount this computer's folders."""
    try:
        host = urlsplit(_address()).hostname or "localhost"
    except ValueError:
        return False
    return host not in ("localhost", "::1", socket.gethostname().lower()) and not host.startswith("127.")


def _address() -> str:
    """Return the engine's URL, or "" if the `docker` command cannot tell it."""
    with contextlib.suppress(DockerError):
        if address := docker("context", "inspect", "--format={{.Endpoints.docker.Host}}").strip():
            return os.environ.get("DOCKER_HOST") or address
    return ""


def is_rootless_here() -> bool:
    """Return whether the engine is rootless and on this computer. Its containers then see other file owners than we do.

    Raises:
        DockerError: when it does not answer.
    """
    name, *options = docker("info", "--format={{.Name}}{{range .SecurityOptions}} {{.}}{{end}}").split() or [""]
    return "name=rootless" in options and name == socket.gethostname()


def volume_names() -> set[str]:
    """Return the names of all of Docker's volumes. Raises DockerError."""
    return set(docker("volume", "ls", "--quiet").split())


def volume_sizes() -> dict[str, int]:
    """Return each volume's approximate size in bytes. The result is empty if Docker fails or takes too long."""
    try:
        lines = docker("system", "df", "--verbose", "--format={{range .Volumes}}{{println .Name .Size}}{{end}}")
    except DockerError:
        return {}
    sizes = re.findall(rf"^(\S+) ([0-9.]+)({'|'.join(_UNITS)})$", lines, re.MULTILINE)
    return {name: int(float(number) * 1000 ** _UNITS.index(unit)) for name, number, unit in sizes}


def archive(
    source: DockerVolume | Path, when_whole: Callable[[], object] = lambda: None
) -> Generator[bytes, None, None]:
    """Yield a volume, folder or file as a tar archive, with the owners that containers see.

    The engine reads the files, through a container that is never started. So this needs no root and no registry, and
    works where the engine runs in a virtual machine. `when_whole` is called after the last byte, before that container
    is removed. Raises DockerError if the archive is incomplete.
    """
    if isinstance(source, DockerVolume):
        mount, inside = f"--volume={source.name}:/data:ro,nocopy", "/data/."
    else:
        inside = "/data/." if source.is_dir() else f"/data/{source.name}"
        # Use `--mount`, whose value is a line of CSV. `--volume` would create the folder if the engine lacks it.
        fields = ("type=bind", "readonly", f"source={source.resolve()}", f"target={inside.removesuffix('/.')}")
        mount = "--mount=" + ",".join('"' + field.replace('"', '""') + '"' for field in fields)
    with contextlib.ExitStack() as stack:
        container = stack.enter_context(idle_container(mount))
        errors = stack.enter_context(tempfile.TemporaryFile())
        command = ["docker", "cp", f"{container}:{inside}", "-"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors) as process:
            if process.stdout is not None:
                widen(process.stdout.fileno())
            while process.stdout is not None and (piece := process.stdout.read(PIECE_BYTES)):
                yield piece
        if process.returncode:
            errors.seek(0)
            raise DockerError(f"cannot read all of {source}: {sentence(errors.read().decode(errors='replace'))}")
        when_whole()


def empty_image() -> str:
    """Create an image without files, and return its id. Raises DockerError."""
    return docker("import", "-", stdin=_EMPTY_ARCHIVE).strip()


@contextlib.contextmanager
def idle_container(*options: str) -> Iterator[str]:
    """Yield the id of a container with these options, which is never started. Raises DockerError."""
    with contextlib.ExitStack() as stack:
        stack.callback(remove, "image", image := empty_image())
        stack.callback(remove, "container", container := docker("create", *options, image, "never-started").strip())
        yield container


def remove(kind: str, identifier: str) -> None:
    """Remove an image, a container or a volume, if Docker can."""
    with contextlib.suppress(DockerError):
        docker(kind, "rm", identifier)


def docker(*arguments: str, stdin: bytes = b"") -> str:
    """Run the `docker` command, and return its output. Raises DockerError."""
    command = ["docker", *arguments]
    try:
        done = subprocess.run(command, input=stdin, capture_output=True, timeout=_TIMEOUT, check=False)
    except subprocess.TimeoutExpired:
        raise DockerError(f"Docker has not answered within {_TIMEOUT:g} s") from None
    if done.returncode:
        raise DockerError(sentence(done.stderr.decode(errors="replace"), 600))
    return done.stdout.decode(errors="replace")
