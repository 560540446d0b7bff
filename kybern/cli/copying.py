"""Copies of a cluster's objects for simulations: from the API, from a copy of the store, or from kubectl."""

from __future__ import annotations

import tempfile
from collections.abc import Iterable
from pathlib import Path

import msgspec

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.cli.backup import restored
from kybern.cli.copied import KINDS
from kybern.cli.errors import CliError
from kybern.cli.talking import run
from kybern.client.kubeconfig import Access, KubeconfigError
from kybern.client.objects import ObjectsClient
from kybern.snapshots import BadSnapshot, read_head

_REGISTRY = b"/registry/"


def from_api(access: Access, file: Path) -> None:
    """Write the API's objects to a file, as a List.

    Raises:
        CliError: when the API refuses, or cannot be reached.
    """

    async def read() -> list[bytes]:
        found: list[bytes] = []
        async with ObjectsClient(access) as client:
            for resource in resources.BUILT_IN:
                # Node and pod metrics use the same resource names.
                if resource.plural in KINDS and not resource.computed:
                    listed = await client.list(resource)
                    kind = {"apiVersion": resource.api_version, "kind": resource.kind}
                    found += [msgspec.json.encode({**msgspec.json.decode(i), **kind}) for i in listed.items]
        return found

    try:
        _write(file, run("copying the cluster", read()))
    except KubeconfigError as error:
        raise CliError(str(error)) from error
    except StatusError as error:
        raise CliError(error.message or f"the API answers with {error.code}") from error


def from_file(copy: Path, file: Path) -> None:
    """Write the objects of a store snapshot, or pass a kubectl List through.

    Raises:
        CliError: when it cannot be read.
    """
    try:
        read_head(copy)
    except BadSnapshot:
        try:
            file.write_bytes(copy.read_bytes())
        except OSError as error:
            raise CliError(f"cannot read {copy}: {error.strerror}") from error
        return
    with tempfile.TemporaryDirectory(prefix="kybern-backup-") as place:
        keys = run("reading the copy", restored(copy, Path(place)))
    known = tuple(_REGISTRY + f"{kind}/".encode() for kind in KINDS)
    _write(file, (value.value for key, value in sorted(keys.items()) if key.startswith(known)))


def _write(file: Path, items: Iterable[bytes]) -> None:
    file.write_bytes(b'{"kind":"List","items":[' + b",".join(items) + b"]}")
