"""Builds a project's images with the `docker` command, and pushes them into the cluster.

`verbs/preparation.py` calls `build_images`, and then adds each result to the deploy's `Uploads`. Two caches on this
computer spare it the slow `docker save`: a *layout* is a folder into which BuildKit writes a build's layers
(`layouts.py`), and `known_images.py` keeps the manifests of earlier builds. A *variant* is an image's manifest for one
platform.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

import msgspec

from cli.cluster.host.paths import cache_folder
from cli.compose.convert.service.build import Build
from cli.compose.images import build_lock, known_images, layouts
from cli.shared.waiting import all_of
from kybern.api.errors import StatusError
from kybern.client.rest import Api
from kybern.errors import UserError
from kybern.images import push
from kybern.images.manifests import Variant, image_digest, is_digest
from kybern.images.platforms import architecture_of

# A master serves only 16 requests for images at a time, for all of its users.
_MAX_NAMINGS = 4
_HINT = "--no-build runs what `image:` names, or what was pushed last"
_EMULATION_HINT = (
    "the nodes need {}. After `exec format error`, Docker lacks an emulator for that: install QEMU's (on Debian, "
    "qemu-user-static), or build on an {} computer. "
)


@dataclass(frozen=True)
class Builder:
    """The capabilities of `docker build` on this computer."""

    can_load: bool
    writes_layouts: bool
    # The architecture that it builds for by default, as `uname -m` names it; empty if that is not known.
    machine: str = ""


class _Info(msgspec.Struct, rename="pascal"):
    architecture: str = ""


def has_docker() -> bool:
    """Return whether this computer has the `docker` command."""
    return shutil.which("docker") is not None


def build_images(builds: Sequence[Build], report: Callable[[str], object]) -> dict[str, str]:
    """Build the images, and return by name the id that Docker has for each. Docker's output goes to standard error.

    Raises:
        UserError: when a build fails.
    """
    results = {}
    for build in builds:
        with build_lock.held(build.image, report):
            results[build.image] = _build_image(build, report)
    return results


def _build_image(build: Build, report: Callable[[str], object]) -> str:
    builder = examine_builder().result()
    if platform := build.platform_for(os.environ.get("DOCKER_DEFAULT_PLATFORM", ""), builder.machine):
        build = replace(build, arguments=(f"--platform={platform}", *build.arguments))
    report(f"building {build.service} for {platform}" if platform else f"building {build.service}")
    # A buildx builder other than the engine's own does not put the image into the engine unless it gets --load.
    load = ["--load"] if builder.can_load else []
    layout = layouts.options_for(build.image) if builder.writes_layouts else []
    made = _build(build, *load, *layout)
    if made is None and layout and layouts.discard_if_suspect(build.image):
        report(f"building {build.service} again, without a copy in Kybern's cache")
        if (made := _build(build, *load)) is not None:
            layouts.give_up(build.image)
    if made is None:
        of_cache = f". If Docker could not write to {cache_folder()}, delete that" if layout else ""
        of_platform = _EMULATION_HINT.format(platform, architecture_of(platform)) if platform else ""
        raise UserError(f"nothing was changed: the build of {build.service} failed", of_platform + _HINT + of_cache)
    image_id = _id_of(made, build.image)
    if layout:
        layouts.note(build.image, made, image_id)
    return image_id


def _build(build: Build, *outputs: str) -> str | None:
    """Run `docker build`. Return the builder's id of the image, "" if it writes none, or None if the build fails."""
    # Attestations hold the time, so an unchanged image would get a new digest.
    environment = {**os.environ, **build.environment, "BUILDX_NO_DEFAULT_ATTESTATIONS": "1"}
    with tempfile.TemporaryDirectory() as folder:
        id_file, (*options, context) = Path(folder, "id"), build.arguments
        command = ["docker", "build", *options, *outputs, f"--iidfile={id_file}", context]
        try:
            done = subprocess.run(
                command, input=build.dockerfile.encode(), stdout=sys.__stderr__, env=environment, check=False
            )
        except OSError as error:
            raise UserError(f"nothing was changed: building {build.service} needs docker: {error}", _HINT) from error
        if done.returncode:
            return None
        return id_file.read_text().strip() if id_file.exists() else ""


def _id_of(made: str, name: str) -> str:
    """Return the id by which the engine knows a built image, given the builder's id `made` and the image's tag."""
    # Prefer the builder's id, because another build may move the tag. But containerd's store may know the image only by
    # another id. Docker prints one line for each of the two names that it knows.
    ids = _ask("image", "inspect", "--format={{.Id}}", *filter(None, (made, name)), may_fail=True).split()
    return made if len(ids) > 1 and made else next(filter(is_digest, ids), name)


def examine_builder() -> Future[Builder]:
    """Start asking Docker what its builder can do, in a thread, and return the future answer.

    Docker starts all of its plugins to answer, which is slow. So it is asked only once, while other work continues.
    """
    return _examination(shutil.which("docker"), os.environ.get("DOCKER_BUILDKIT"), os.environ.get("DOCKER_HOST"))


@cache
def _examination(*_builder: str | None) -> Future[Builder]:
    answer = (pool := ThreadPoolExecutor(1)).submit(_examine)
    pool.shutdown(wait=False)
    return answer


def _examine() -> Builder:
    # Another builder of buildx may run on another machine than the engine.
    info = "" if os.environ.get("BUILDX_BUILDER") else _ask("info", "--format={{json .}}")
    writes_layouts = os.environ.get("DOCKER_BUILDKIT", "1") == "1" and layouts.is_supported(info)
    machine = ""
    with suppress(msgspec.DecodeError):
        machine = msgspec.json.decode(info, type=_Info).architecture
    return Builder(writes_layouts or not _lacks_load(), writes_layouts, machine)


def _lacks_load() -> bool:
    """Return whether `docker build` is the command from before buildx, which refuses `--load` even with BuildKit."""
    text = _ask("build", "--help")
    return bool(text) and "--load" not in text


def _ask(*arguments: str, may_fail: bool = False) -> str:
    """Return what a `docker` command prints. If it fails, return "", or with `may_fail` what it has printed anyway."""
    command = ["docker", *arguments]
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    except OSError:
        return ""
    return "" if done.returncode and not may_fail else done.stdout.decode(errors="replace")


class Uploads:
    """Uploads images under temporary tags, so that nodes can fetch them by digest, and moves the real tags later.

    A running pod may name the real tag, and would get the new image at its next restart. So that tag moves only once
    the deploy is known to go ahead. Methods raise UserError when Docker does not have an image, and StatusError when
    the API refuses.
    """

    def __init__(self, api: Api, report: Callable[[str], object]) -> None:
        self._api = api
        self._report = report
        self._images: dict[str, tuple[str, list[Variant]]] = {}
        self._temporary: set[str] = set()
        self._turns = asyncio.Semaphore(_MAX_NAMINGS)

    async def add(self, source: str, name: str, present: Collection[str] = (), *, is_built: bool = True) -> str:
        """Upload Docker's image `source`, which is to be tagged `name`, and return its digest.

        The upload is skipped if the digest is among those `present`.

        Cached manifests are used only for a built image. In containerd's store, the id of a pulled image is that of its
        index, and stays the same when Docker gets a further platform of the image.
        """
        temporary = f"{name.rpartition(':')[0]}:pending-{secrets.token_hex(4)}"
        variants = known_images.variants_of(source) if is_built else []
        if not variants or not (image_digest(variants) in present or await self._has_layers(variants, temporary)):
            variants = await self._upload(source, name, temporary, present)
        self._images[name] = source, variants
        return image_digest(variants)

    @property
    def platforms(self) -> dict[str, list[str]]:
        """By digest, the platforms of each image."""
        return {image_digest(variants): [each.platform for each in variants] for _, variants in self._images.values()}

    async def _upload(self, source: str, name: str, temporary: str, present: Collection[str]) -> list[Variant]:
        async def send(saved: push.Saved) -> list[Variant]:
            known_images.remember(source, saved.variants)
            if image_digest(saved.variants) not in present:
                self._temporary.add(temporary)
                await saved.push(self._api, temporary)
            return saved.variants

        with ExitStack() as files:
            if built := layouts.read(name, source, files):
                try:
                    return await send(built)
                except (StatusError, OSError):
                    if not await asyncio.to_thread(layouts.discard_if_damaged, name, built.variants):
                        raise
        async with push.saved_from_docker(source) as saved:
            return await send(saved)

    async def _has_layers(self, variants: list[Variant], temporary: str) -> bool:
        """Try to tag an image as `temporary` without uploading it, and return whether the cluster had all its blobs."""
        self._temporary.add(temporary)
        # An error is ignored here, because the upload that follows tries again, and reports its own failure.
        with suppress(StatusError):
            return not (await push.give_name(self._api, variants, temporary)).missing
        return False

    @property
    def names(self) -> list[str]:
        """The tags that `name_all` will move to the uploaded images."""
        return list(self._images)

    async def name_all(self) -> list[str]:
        """Move the real tags to the uploaded images, and return the cluster's warnings."""
        warnings: list[str] = []

        async def give(name: str, source: str, variants: list[Variant]) -> None:
            async with self._turns:
                named = await push.give_name(self._api, variants, name)
                pushed = await push.push_from_docker(self._api, source, name=name) if named.missing else named
            warnings.extend(pushed.warnings)

        await all_of(give(name, *image) for name, image in self._images.items())
        for name in self._images:
            self._report(f"image/{name} pushed")
        return list(dict.fromkeys(warnings))

    async def close(self) -> None:
        """Remove the temporary tags. One that cannot be removed expires like any image that nothing runs."""
        await all_of(map(self._remove, list(self._temporary)))

    async def _remove(self, name: str) -> None:
        self._temporary.discard(name)
        async with self._turns:
            with suppress(StatusError):
                await push.remove_image(self._api, name)
