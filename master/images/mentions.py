"""Finds the images that something names without running them: a variable, a custom resource or a stored Helm release.

An operator or a rollback may start such an image later, and the cluster may have its only copy. The search reads every
Secret, so it is made only for images that are about to be removed. A false match only keeps an image for longer.
"""

from __future__ import annotations

import asyncio
import base64
import contextlib
import re
from collections.abc import Collection, Iterable, Iterator

import msgspec

from kybern.api import resources
from kybern.backups.restore import helm_releases
from master.images.expiry import Tag
from master.images.users import RECORDS_PREFIX, WORKLOADS
from master.storage.lookup import Lookup


async def mentioned(lookup: Lookup, tags: Collection[Tag]) -> set[Tag]:
    """Return those of the images whose tag or digest stands in a workload, ConfigMap, Secret or custom resource.

    Raises:
        StatusError: when an object may have been overlooked.
    """
    await lookup.catch_up()
    plain = [entry.raw for resource in (*WORKLOADS, *lookup.custom_resources()) for entry in lookup.complete(resource)]
    # Compose's records name more builds than a rollback can reach, and `users.py` has counted those that it can.
    config_maps, secrets = (
        [entry.raw for entry in lookup.complete(resource) if not entry.name.startswith(RECORDS_PREFIX)]
        for resource in (resources.CONFIG_MAPS, resources.SECRETS)
    )
    return await asyncio.to_thread(_search, tags, [*plain, *config_maps], secrets)


def _search(tags: Collection[Tag], plain: Iterable[bytes], secrets: Iterable[bytes]) -> set[Tag]:
    repositories = {"sha256", *map(_last_part, tags)}
    pattern = re.compile(rf"(?:{'|'.join(map(re.escape, repositories))}):[\w.-]{{0,127}}\w".encode())
    words = {word.decode() for texts in (plain, _values(secrets)) for text in texts for word in pattern.findall(text)}
    return {tag for tag in tags if tag.digest in words or f"{_last_part(tag)}:{tag.name.tag}" in words}


def _last_part(tag: Tag) -> str:
    return tag.name.path.rpartition("/")[2]


def _values(secrets: Iterable[bytes]) -> Iterator[bytes]:
    for secret in map(msgspec.json.decode, secrets):
        for value in (secret.get("data") or {}).values():
            with contextlib.suppress(ValueError, helm_releases.ReleaseError):
                is_release = secret.get("type") == helm_releases.SECRET_TYPE
                yield helm_releases.text_of(value) if is_release else base64.b64decode(value)
