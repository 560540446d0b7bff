"""Reads the Secret of a Helm release, and rewrites it for another namespace. Pure.

Any user of a namespace can write such a Secret, and the release is unpacked on the administrator's machine. The
unpacked size is therefore limited, and the search takes linear time.
"""

from __future__ import annotations

import base64
import gzip
import io
import re
import zlib

import msgspec

from kybern.document import Document

SECRET_TYPE = "helm.sh/release.v1"  # noqa: S105 - a name
_MAX_UNPACKED_BYTES = 32 << 20
# The number of JSON values is limited too, because a decoded value takes far more memory than its text.
_MAX_VALUES = 1_000_000
_GZIP_MAGIC = b"\x1f\x8b"
_NO_RELEASE = "data.release is not a Helm release, so it cannot follow the new name"


class ReleaseError(Exception):
    """A Helm release cannot be rewritten for another namespace.

    An unchanged copy is no substitute, because Helm would then upgrade and uninstall the original's objects.
    """


def rename(encoded: str, source: str, target: str) -> str:
    """Rewrite the encoded `release` value of a Helm Secret from the namespace `source` to `target`.

    Raises:
        ReleaseError: when the release is too large or cannot be read.
    """
    release = _unpack(encoded)
    before, after = r"""^([ \t]*+(?:- )?namespace:\s*+["']?)""", r"""(["']?[ \t\r]*+(?:#.*)?)$"""
    line = re.compile(before + re.escape(source) + after, re.MULTILINE)
    release["namespace"] = target
    hooks = release.get("hooks")
    for part in (release, *(hooks if isinstance(hooks, list) else ())):
        if isinstance(part, dict) and isinstance(part.get("manifest"), str):
            part["manifest"] = line.sub(rf"\g<1>{target}\g<2>", part["manifest"])
    return base64.b64encode(base64.b64encode(gzip.compress(msgspec.json.encode(release), mtime=0))).decode()


def text_of(encoded: str) -> bytes:
    """Decode a Helm release from base64 and gzip, and return its JSON, cut off just beyond the limit on its size.

    Raises:
        ReleaseError: when it is not encoded like that.
    """
    try:
        data = base64.b64decode(base64.b64decode(encoded))
        if not data.startswith(_GZIP_MAGIC):
            return data
        with gzip.GzipFile(fileobj=io.BytesIO(data)) as file:
            return file.read(_MAX_UNPACKED_BYTES + 1)
    except (ValueError, OSError, EOFError, zlib.error) as error:
        raise ReleaseError(_NO_RELEASE) from error


def _unpack(encoded: str) -> Document:
    """Decode a Helm release. Raise ReleaseError if it is invalid or too large."""
    data = text_of(encoded)
    if len(data) > _MAX_UNPACKED_BYTES or sum(map(data.count, b",[{")) > _MAX_VALUES:
        raise ReleaseError(
            f"data.release unpacks to more than {_MAX_UNPACKED_BYTES >> 20} MiB or {_MAX_VALUES:,} values, "
            "so it cannot follow the new name"
        )
    try:
        return msgspec.json.decode(data, type=dict)
    except (ValueError, RecursionError) as error:
        raise ReleaseError(_NO_RELEASE) from error
