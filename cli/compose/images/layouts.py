"""Has BuildKit also write each build into a cache folder, as an OCI layout, to which it adds only the new layers.

An upload reads the image from there. `docker save` writes all layers, which takes most of the time of a small change,
so it is used only when the folder cannot be.

Each image name has its own folder. `docker_builds.py` calls `options_for` before a build, `note` after it, and `read`
for the upload.
"""

from __future__ import annotations

import hashlib
import re
import shutil
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO

import msgspec

from cli.cluster.host.paths import cache_folder
from kybern.images.archive import Config, variant_of
from kybern.images.manifests import MAX_MANIFEST_BYTES, OCI_LAYER, Descriptor, Manifest, Variant, blobs_of, digest_of
from kybern.images.push import Saved

# The limit on all folders together, which is checked after each build.
MAX_BYTES = 4 << 30
_MAX_UNUSED_SECONDS = 14 * 86400
_MIN_ENGINE = [28, 0]
_MIN_BUILDX = [0, 21]
_LAYER_TYPES = {
    **{OCI_LAYER + suffix: OCI_LAYER + suffix for suffix in ("", "+gzip", "+zstd")},
    "application/vnd.docker.image.rootfs.diff.tar": OCI_LAYER,
    "application/vnd.docker.image.rootfs.diff.tar.gzip": f"{OCI_LAYER}+gzip",
}
_INDEX = "index.json"
_EMPTY_INDEX = '{"schemaVersion":2,"manifests":[]}'
# The subfolder in which BuildKit keeps a layer until it is complete.
_INGEST = "ingest"
# Kybern's own files in a folder: the last build's id and manifest, and a marker that disables the folder until it
# expires.
_LAST = "last.json"
_REFUSED = "refused"


def is_supported(info: str) -> bool:
    """Return whether Docker can both load a build and write a layout, given the JSON of `docker info`. Pure."""
    with suppress(msgspec.DecodeError, KeyError, TypeError):
        facts = msgspec.json.decode(info)
        plugins = {each["Name"]: each.get("Version", "") for each in facts["ClientInfo"]["Plugins"]}
        engine, buildx = ([int(n) for n in re.findall(r"\d+", v)] for v in (facts["ServerVersion"], plugins["buildx"]))
        has_store = ["driver-type", "io.containerd.snapshotter.v1"] in facts["DriverStatus"]
        return has_store and engine >= _MIN_ENGINE and buildx >= _MIN_BUILDX
    return False


def options_for(name: str) -> list[str]:
    """Prepare an image's folder, and return the options with which `docker build` writes to it.

    Return none if the folder cannot be used. Folders that have long been unused are deleted first.
    """
    with suppress(OSError, RuntimeError):
        folder = _folder(name)
        for each in folder.parent.glob("*"):
            if time.time() - each.stat().st_mtime > _MAX_UNUSED_SECONDS:
                shutil.rmtree(each, ignore_errors=True)
        folder.mkdir(0o700, parents=True, exist_ok=True)
        if not (folder / _REFUSED).exists() and not re.search('[,"]', str(folder)):
            # A killed build may have left half an index, at which the next would fail, and half a layer.
            shutil.rmtree(folder / _INGEST, ignore_errors=True)
            # This also shows that the disk can be written, and is not full.
            (folder / _INDEX).write_text(_EMPTY_INDEX)
            return [f"--output=type=oci,tar=false,dest={folder}"]
    return []


def discard_if_suspect(name: str) -> bool:
    """Delete this image's folder if it may be why the build has failed, and return whether it was deleted.

    It is suspect if no build has ever been recorded in it, as with a confined `docker` such as a snap, or if it holds
    half a layer, which a full disk leaves.
    """
    folder = _folder(name)
    if (folder / _LAST).exists() and not any(folder.glob(f"{_INGEST}/*")):
        return False
    shutil.rmtree(folder, ignore_errors=True)
    return True


def give_up(name: str) -> None:
    """Empty this image's folder, and mark it so that builds do not use it until it expires."""
    shutil.rmtree(folder := _folder(name), ignore_errors=True)
    with suppress(OSError):
        folder.mkdir(0o700, exist_ok=True)
        (folder / _REFUSED).touch()


def note(name: str, made: str, image_id: str) -> None:
    """Record a finished build in its folder, and delete the blobs of other builds.

    BuildKit calls the build `made`, and the engine `image_id`. The folder is given up if the build is not found in it,
    or if the cache has grown beyond `MAX_BYTES`.
    """
    folder = _folder(name)
    with suppress(OSError):
        blobs = {f"sha256:{file.name}": file for file in (folder / "blobs/sha256").iterdir()}
        # Another build may have moved the tag by which the id was found.
        is_same = image_id == made or image_id.encode() in (folder / _INDEX).read_bytes()
        manifest = _manifest_of(made, blobs) if is_same else None
        for digest in blobs.keys() - {blob.digest for blob in (manifest.blobs if manifest else ())}:
            blobs[digest].unlink()
        # A full cache evicts no other folder. If it did, each `up` of a large project would write all its images anew.
        if manifest is None or sum(file.lstat().st_size for file in folder.parent.rglob("*")) > MAX_BYTES:
            give_up(name)
        else:
            (folder / _LAST).write_bytes(msgspec.json.encode({image_id: manifest}))
            folder.touch()


@dataclass(frozen=True)
class _Blobs:
    name: str
    files: ExitStack

    def open_blob(self, digest: str) -> IO[bytes]:
        return self.files.enter_context(_file(self.name, digest).open("rb"))


def read(name: str, image_id: str, files: ExitStack) -> Saved | None:
    """Return an image from its folder, with the digest that `docker save` would give it; None if it is not there.

    The files that a push opens are closed by `files`.

    No layer is hashed: the cluster has most of them, and checks those that it gets.
    """
    with suppress(OSError, RuntimeError, KeyError, msgspec.MsgspecError):
        last = msgspec.json.decode((_folder(name) / _LAST).read_bytes(), type=dict[str, Manifest])[image_id]
        config = _file(name, last.config.digest).read_bytes()
        is_whole = all(_file(name, blob.digest).stat().st_size == blob.size for blob in last.blobs)
        if is_whole and digest_of(config) == last.config.digest:
            layers = [Descriptor(_LAYER_TYPES[each.media_type], each.digest, each.size) for each in last.layers]
            variant = variant_of(msgspec.json.decode(config, type=Config), last.blobs[0], layers)
            return Saved(_Blobs(name, files), [variant])
        shutil.rmtree(_folder(name))
    return None


def discard_if_damaged(name: str, variants: list[Variant]) -> bool:
    """Delete an image's folder if a blob does not match its digest, and return whether it did. Blocks.

    BuildKit would never rewrite a blob that exists.
    """
    with suppress(OSError):
        if all(_digest_of(_file(name, blob.digest)) == blob.digest for blob in blobs_of(variants)):
            return False
    shutil.rmtree(_folder(name), ignore_errors=True)
    return True


def _digest_of(path: Path) -> str:
    with path.open("rb") as file:
        return f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}"


def _file(name: str, digest: str) -> Path:
    return _folder(name) / "blobs" / digest.replace(":", "/")


def _manifest_of(made: str, blobs: dict[str, Path]) -> Manifest | None:
    for digest, file in blobs.items():
        if file.stat().st_size <= MAX_MANIFEST_BYTES:
            with suppress(msgspec.MsgspecError, UnicodeError):
                manifest = msgspec.json.decode(file.read_bytes(), type=Manifest)
                if made in (digest, manifest.config.digest):
                    return manifest
    return None


def _folder(name: str) -> Path:
    return cache_folder() / "builds" / hashlib.sha256(name.encode()).hexdigest()[:16]
