"""The names under which a runtime keeps images that the agent has fetched for it. Pure.

A pushed image does not get its own name there, or it would hide the registry's image after it was removed. And a
runtime cannot be told to give an image a name with a digest.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress

from kybern.images import references
from kybern.images.manifests import is_digest
from kybern.images.references import INTERNAL_DOMAIN, Reference
from node.runtime.interface import Image

# How the repository begins that an image has while it is pulled from the relay.
RELAYED = "kybern-relay-"


def pushed_name(reference: Reference) -> str:
    """`app:1` is kept as `pushed.kybern.invalid/docker.io/library/app:1`."""
    return _internal("pushed-digest" if reference.digest else "pushed", reference)


def relayed_name(reference: Reference) -> str:
    """The name of an image of a registry: its own, unless that has a digest."""
    return _internal("digest", reference) if reference.digest else str(reference)


def relayed_digests(reference: Reference, image: Image) -> list[str]:
    """The names `REPOSITORY@DIGEST` in a reference's repository that an image's `relayed_name`s stand for."""
    digests = (tag.rpartition(":")[2].replace("-", ":", 1) for tag in image.tags)
    exact = (Reference(reference.domain, reference.path, digest=digest) for digest in digests if is_digest(digest))
    return [str(each) for each in exact if relayed_name(each) in image.tags]


def id_if_renamed(image: Image) -> str:
    """The id of an image that the runtime may not know by the name that a pod gives; otherwise empty."""
    return image.id if any(f".{INTERNAL_DOMAIN}/" in tag for tag in image.tags) else ""


def is_of_a_namespace(image: Image) -> bool:
    """Whether the node has an image only as a pushed one of the form `localhost/...`, as Compose's builds are."""
    return bool(image.tags) and all(f".{INTERNAL_DOMAIN}/localhost/" in tag for tag in image.tags)


def is_relayed(name: str) -> bool:
    """Whether it is a name from the middle of a pull."""
    return name.startswith("127.0.0.1:") and f"/{RELAYED}" in name


def is_named_by_agent(image: Image) -> bool:
    """Whether an image has a name that only the agent gives."""
    return bool(id_if_renamed(image)) or any(map(is_relayed, image.tags))


def _internal(kind: str, reference: Reference) -> str:
    tag = reference.digest.replace(":", "-")[:128] or reference.tag
    # No host has an underscore, so two registries never get one name.
    path = f"{reference.domain.lower().replace(':', '__')}/{reference.path}"
    with suppress(ValueError):
        return str(references.parse(f"{kind}.{INTERNAL_DOMAIN}/{path}:{tag}"))
    return f"{kind}.{INTERNAL_DOMAIN}/{hashlib.sha256(path.encode()).hexdigest()}:{tag}"
