"""Builds a project's images with the `docker` command, and pushes them into the cluster."""

from __future__ import annotations

import os
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from pathlib import Path

from kybern.admin.compose.service.build import Build
from kybern.api.errors import StatusError
from kybern.client.rest import Api
from kybern.errors import UserError
from kybern.images import push
from kybern.images.manifests import Variant, image_digest

_HINT = "--no-build runs what `image:` names, or what was pushed last"


def has_docker() -> bool:
    """Whether this host has the `docker` command."""
    return shutil.which("docker") is not None


def build_images(builds: Sequence[Build], report: Callable[[str], object]) -> dict[str, str]:
    """Build each image, and return by its name what Docker knows the result as. Docker's output goes to standard error.

    Raises:
        UserError: when a build fails.
    """
    results = {}
    # A builder of buildx other than the engine's own keeps the result to itself, unless it is told to load it.
    load = ["--load"] if builds and not _lacks_load() else []
    for build in builds:
        report(f"building {build.service}")
        # Attestations hold the time, so an unchanged image would get a new digest.
        environment = {**os.environ, **build.environment, "BUILDX_NO_DEFAULT_ATTESTATIONS": "1"}
        with tempfile.TemporaryDirectory() as folder:
            id_file, (*options, context) = Path(folder, "id"), build.arguments
            command = ["docker", "build", *options, *load, f"--iidfile={id_file}", context]
            try:
                done = subprocess.run(
                    command, input=build.dockerfile.encode(), stdout=sys.__stderr__, env=environment, check=False
                )
            except OSError as error:
                problem = f"nothing was changed: building {build.service} needs docker: {error}"
                raise UserError(problem, _HINT) from error
            if done.returncode:
                raise UserError(f"nothing was changed: the build of {build.service} failed", _HINT)
            made = id_file.read_text().strip() if id_file.exists() else ""
        # Another build may move the tag. But containerd's store may know the image by another id than the builder.
        results[build.image] = made if made and _ask("image", "inspect", made) else build.image
    return results


def _lacks_load() -> bool:
    """Whether `docker build` is the command from before buildx, which refuses `--load`, even if it uses BuildKit."""
    text = _ask("build", "--help")
    return bool(text) and "--load" not in text


def _ask(*arguments: str) -> str:
    """What a `docker` command prints; empty if it fails."""
    command = ["docker", *arguments]
    try:
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    except OSError:
        return ""
    return "" if done.returncode else done.stdout.decode(errors="replace")


class Uploads:
    """Images that nodes can fetch by their digests, while their names still stand for the earlier images.

    A pod may name such a tag, so it moves only once the apply is known to go ahead. Methods raise UserError when
    Docker does not have an image, and StatusError when the API refuses.
    """

    def __init__(self, api: Api, report: Callable[[str], object]) -> None:
        self._api = api
        self._report = report
        self._images: dict[str, tuple[str, list[Variant]]] = {}
        self._temporary: list[str] = []

    async def add(self, source: str, name: str, present: Collection[str] = ()) -> str:
        """Upload an image of Docker that is to get a name, unless its digest is `present`. Returns the digest."""
        async with push.saved_from_docker(source) as saved:
            self._images[name] = source, saved.variants
            if (digest := image_digest(saved.variants)) not in present:
                self._temporary.append(f"{name.rpartition(':')[0]}:pending-{secrets.token_hex(4)}")
                await saved.push(self._api, self._temporary[-1])
        return digest

    @property
    def names(self) -> list[str]:
        """Those that the images are to get."""
        return list(self._images)

    async def name_all(self) -> list[str]:
        """Give the images their names. Returns the cluster's warnings."""
        warnings: list[str] = []
        for name, (source, variants) in self._images.items():
            named = await push.give_name(self._api, variants, name)
            pushed = await push.push_from_docker(self._api, source, name=name) if named.missing else named
            self._report(f"image/{name} pushed")
            warnings += pushed.warnings
        await self.close()
        return list(dict.fromkeys(warnings))

    async def close(self) -> None:
        """Remove the temporary names. One that stays expires like any image that nothing runs."""
        while self._temporary:
            with suppress(StatusError):
                await push.remove_image(self._api, self._temporary.pop())
