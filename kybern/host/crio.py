"""What CRI-O has no CRI call for: its configuration, and putting images into its store. That takes skopeo."""

from __future__ import annotations

import contextlib
import http.client
import json
import tempfile
from pathlib import Path

import msgspec

from kybern import command
from kybern.host.docker_engine import UnixConnection

_TIMEOUT = 20.0


class _Images(msgspec.Struct, frozen=True):
    pause_image: str
    pause_command: str
    signature_policy: str = ""


class _Network(msgspec.Struct, frozen=True):
    network_dir: str
    plugin_dirs: tuple[str, ...] = ()


class _Runtime(msgspec.Struct, frozen=True):
    cgroup_manager: str


class CrioConfig(msgspec.Struct, frozen=True):
    """The table `crio` of crio.conf, as far as Kybern needs it."""

    root: str
    runroot: str
    image: _Images
    network: _Network
    runtime: _Runtime
    storage_driver: str = ""
    storage_option: tuple[str, ...] = ()

    def stored(self, name: str) -> str:
        """How skopeo names an image in CRI-O's store."""
        driver = f"{self.storage_driver}@" if self.storage_driver else ""
        # Commas separate the options here. Those with a comma of their own are for mounting, which skopeo does not do.
        listed = ",".join(option for option in self.storage_option if "," not in option)
        options = f":{listed}" if listed else ""
        return f"containers-storage:[{driver}{self.root}+{self.runroot}{options}]{name}"


class _Document(msgspec.Struct, frozen=True):
    crio: CrioConfig


def read_config(socket: Path) -> CrioConfig:
    """The configuration of a running CRI-O, which also speaks HTTP on its socket. Blocks.

    Raises:
        OSError: when there is no such answer.
    """
    try:
        with contextlib.closing(UnixConnection(socket, _TIMEOUT)) as connection:
            connection.request("GET", "/config")
            return msgspec.toml.decode(connection.getresponse().read(), type=_Document).crio
    except (OSError, http.client.HTTPException, msgspec.DecodeError) as error:
        raise OSError(f"CRI-O at {socket} does not tell its configuration: {error}") from error


def import_image(config: CrioConfig, archive: bytes, name: str) -> None:
    """Store an archive that Kybern has made itself, and that therefore has no signature. Blocks.

    Raises:
        OSError: when skopeo is missing or fails, or the disk is full.
    """
    # skopeo reads an archive several times, so a pipe would not do.
    with tempfile.NamedTemporaryFile() as file:
        file.write(archive)
        file.flush()
        command.run(["skopeo", "--insecure-policy", "copy", f"docker-archive:{file.name}", config.stored(name)])


async def pull_image(config: CrioConfig, source: str, name: str) -> None:
    """Store an image of a registry on loopback as `name`, if CRI-O's signature policy allows that name.

    Both names must have the same tag.

    Raises:
        CommandError: when skopeo is missing or fails.
    """
    # The source's name is a secret, and every user of the host can read a command line.
    prefix, location = (json.dumps(reference.rpartition(":")[0]) for reference in (name, source))
    registries = f"[[registry]]\nprefix = {prefix}\nlocation = {location}\ninsecure = true\n"
    policy = [f"--policy={config.image.signature_policy}"] if config.image.signature_policy else []
    copy = ["copy", "--quiet", "--src-no-creds", f"docker://{name}", config.stored(name)]
    await command.run_async(["skopeo", "--registries-conf=/dev/stdin", *policy, *copy], stdin=registries, timeout=None)
