"""Builds single-layer image archives in `docker save` format, which every runtime can import."""

from __future__ import annotations

import hashlib
import io
import json
import platform
import tarfile
from collections.abc import Iterable, Mapping, Sequence

# Maps `uname -m` names to image architectures.
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm"}


def image_archive(references: Sequence[str], layer: bytes, config: Mapping[str, object]) -> bytes:
    """The archive of an image for this machine.

    `layer` is a tar of its files, `config` what containers start with (`Entrypoint`, `Cmd`, `Env`, `User`, `Labels`).
    References are in full: `docker.io/kybern/busybox:1`.
    """
    document = image_config(layer, config)
    names = (f"{_digest(document)}.json", f"{_digest(layer)}/layer.tar")
    manifest = [{"Config": names[0], "RepoTags": list(references), "Layers": [names[1]]}]
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as archive:
        for name, data in zip((*names, "manifest.json"), (document, layer, json.dumps(manifest).encode()), strict=True):
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return out.getvalue()


def image_config(layer: bytes, config: Mapping[str, object]) -> bytes:
    """The configuration of such an image, whose digest is the image's id."""
    machine = platform.machine()
    document = {
        "architecture": ARCHITECTURES.get(machine, machine),
        "os": "linux",
        "config": dict(config),
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{_digest(layer)}"]},
    }
    return json.dumps(document, sort_keys=True).encode()


def config_of(instructions: Iterable[str]) -> dict[str, object]:
    """Build an image config from Dockerfile instructions such as `CMD ["/bin/true"]`.

    Raises:
        ValueError: for an instruction other than CMD, ENTRYPOINT, ENV, EXPOSE, LABEL, USER.
    """
    config: dict[str, object] = {}
    env: list[str] = []
    labels: dict[str, str] = {}
    for line in instructions:
        keyword, _, argument = line.partition(" ")
        match keyword:
            case "CMD":
                config["Cmd"] = json.loads(argument)
            case "ENTRYPOINT":
                config["Entrypoint"] = json.loads(argument)
            case "ENV":
                env.append(argument)
            case "EXPOSE":
                config["ExposedPorts"] = {f"{argument}/tcp": {}}
            case "LABEL":
                name, _, value = argument.partition("=")
                labels[name] = value
            case "USER":
                config["User"] = argument
            case _:
                raise ValueError(f"{line!r} is not a supported instruction")
    return config | {"Env": env, "Labels": labels}


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()
