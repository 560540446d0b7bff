"""Builds a project's images with the `docker` command, and pushes them into the cluster."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Sequence

from kybern.admin.compose.service.build import Build
from kybern.client.rest import Api
from kybern.errors import UserError
from kybern.images.push import push_from_docker

_HINT = "--no-build runs what `image:` names, or what was pushed last"


def has_docker() -> bool:
    """Whether this host has the `docker` command."""
    return shutil.which("docker") is not None


def build_images(builds: Sequence[Build], report: Callable[[str], object]) -> None:
    """Build each image. Docker's output goes to standard error as it comes.

    Raises:
        UserError: when a build fails.
    """
    for build in builds:
        report(f"building {build.service}")
        # Attestations hold the time, so an unchanged image would get a new digest.
        environment = {**os.environ, **build.environment, "BUILDX_NO_DEFAULT_ATTESTATIONS": "1"}
        command = ["docker", "build", *build.arguments]
        try:
            done = subprocess.run(
                command, input=build.dockerfile.encode(), stdout=sys.__stderr__, env=environment, check=False
            )
        except OSError as error:
            raise UserError(f"nothing was changed: building {build.service} needs docker: {error}", _HINT) from error
        if done.returncode:
            raise UserError(f"nothing was changed: the build of {build.service} failed", _HINT)


async def push_images(api: Api, builds: Sequence[Build], report: Callable[[str], object]) -> dict[str, str]:
    """Push what was built. Returns the digest of each image by its name.

    Raises:
        UserError: when Docker does not have an image.
        StatusError: the API refuses, or cannot be reached.
    """
    digests = {}
    for build in builds:
        pushed = await push_from_docker(api, build.image)
        digests[build.image] = pushed.digest
        report(f"image/{build.image} pushed")
        for warning in pushed.warnings:
            report(warning)
    return digests
