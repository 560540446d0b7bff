"""How images are named in the status of a pod and of the node. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from kybern.images.manifests import is_digest
from kybern.images.references import INTERNAL_DOMAIN
from node.images.names import is_relayed, relayed_digests
from node.runtime.interface import Image
from node.runtime.references import is_id, parse

# The kubelet's bounds for Node.status.images.
MAX_IMAGES = 50
MAX_NAMES = 5


def repository_digest(reference: str, digests: Sequence[str]) -> str:
    """REPOSITORY@DIGEST by which an image can be pulled again, if possible from the repository that `reference` names.

    Empty for an image that came from no registry.
    """
    named = None if is_id(reference) else parse(reference)
    if named is not None and named.digest:
        return f"{named.repository}@{named.digest}"
    digests = _public(digests)
    own = [digest for digest in digests if named is not None and digest.startswith(f"{named.repository}@")]
    return min(own or digests, default="")


def digests_of(reference: str, image: Image) -> list[str]:
    """An image's names `REPOSITORY@DIGEST`, with those that only the agent has noted for a reference's repository.

    An image keeps the digest of every index that has listed it. The registry may have deleted all but its tag's last.
    """
    names = [*image.digests, *(() if is_id(reference) else relayed_digests(parse(reference), image))]
    last = "" if is_id(reference) else f"{parse(reference).repository}@{image.tag_digest}"
    return [last] if last in names else names


def own_digest(reference: str, image: Image) -> str:
    """The SHA-256 digest that an image has in the repository of its tag. Empty if it has not come from there."""
    if is_id(reference) or (named := parse(reference)).digest:
        return ""
    repository, _, digest = repository_digest(reference, digests_of(reference, image)).partition("@")
    return digest if repository == named.repository and is_digest(digest) else ""


def node_images(images: Iterable[Image]) -> list[dict[str, Any]]:
    """Node.status.images: the largest images that have a name."""
    largest = sorted(images, key=lambda image: (-image.size_bytes, image.id))
    entries = [
        {"names": [*_public(image.digests), *_public(image.tags)][:MAX_NAMES], "sizeBytes": image.size_bytes}
        for image in largest
    ]
    return [entry for entry in entries if entry["names"]][:MAX_IMAGES]


def _public(names: Iterable[str]) -> list[str]:
    """Without those that only this node's runtime knows (`node.images.names`)."""
    return sorted(name for name in names if f".{INTERNAL_DOMAIN}/" not in name and not is_relayed(name))
