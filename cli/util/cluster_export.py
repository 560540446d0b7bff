"""Copies of a cluster's objects for simulations: from the API, from a snapshot of the store, or from kubectl."""

from __future__ import annotations

import tempfile
from collections.abc import Iterable
from pathlib import Path

import msgspec

from cli.cluster.store.scratch_store import read_snapshot_keys
from cli.util.console import run_with_spinner
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.records.routes.simulated_kinds import KINDS
from kybern.client.kubeconfig import Access, KubeconfigError
from kybern.client.objects import ObjectsClient
from kybern.errors import UserError
from kybern.formats.snapshots import InvalidSnapshotError, read_header

_REGISTRY = b"/registry/"


def from_api(access: Access, file: Path) -> None:
    """Write the API's objects to a file, as a List.

    Raises:
        UserError: when the API refuses, or cannot be reached.
    """

    async def read() -> list[bytes]:
        documents: list[bytes] = []
        async with ObjectsClient(access) as client:
            for resource in resources.BUILT_IN:
                # Node and pod metrics use the same resource names.
                if resource.plural in KINDS and not resource.computed:
                    page = await client.list(resource)
                    kind = {"apiVersion": resource.api_version, "kind": resource.kind}
                    documents += [msgspec.json.encode({**msgspec.json.decode(i), **kind}) for i in page.items]
        return documents

    try:
        _write(file, run_with_spinner("copying the cluster", read()))
    except KubeconfigError as error:
        raise UserError(str(error)) from error
    except StatusError as error:
        raise UserError(error.message or f"the API answers with {error.code}") from error


def from_file(source: Path, file: Path) -> None:
    """Write the objects of a store snapshot, or pass a kubectl List through.

    Raises:
        UserError: when it cannot be read.
    """
    try:
        read_header(source)
    except InvalidSnapshotError:
        try:
            file.write_bytes(source.read_bytes())
        except OSError as error:
            raise UserError(f"cannot read {source}: {error.strerror}") from error
        return
    with tempfile.TemporaryDirectory(prefix="kybern-backup-") as scratch_dir:
        keys = run_with_spinner("reading the snapshot", read_snapshot_keys(source, Path(scratch_dir)))
    prefixes = tuple(_REGISTRY + f"{kind}/".encode() for kind in KINDS)
    _write(file, (value.value for key, value in sorted(keys.items()) if key.startswith(prefixes)))


def _write(file: Path, items: Iterable[bytes]) -> None:
    file.write_bytes(b'{"kind":"List","items":[' + b",".join(items) + b"]}")
