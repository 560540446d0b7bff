"""Runs on a machine for `kybern call NAME`, and carries out the calls that `cli.cluster.host.calls` lists.

A call is a question or a small job that a command on the user's computer, such as `kybern cluster up`, sends to a
machine over SSH. `cli.cluster.fleet.connection.calling` is the sending side. On the machine,
`cli.commands.call` passes the call's name and its JSON argument to `answer`, and prints the result. The steps of
a key replacement are calls too, and are handed on to `cli.cluster.keys.on_master`.
"""

from __future__ import annotations

import asyncio
from datetime import timedelta
from pathlib import Path
from typing import Any, cast, get_args

import msgspec

from cli.cluster.host import join_tokens, node_descriptions
from cli.cluster.host.calls import Call, Describing, Listing, Lists, LogPosition
from cli.cluster.host.paths import DATA_DIR
from cli.cluster.host.store_membership import require_no_majority
from cli.cluster.host.systemd import service_manager
from cli.cluster.keys import on_master
from cli.cluster.store import local_member
from cli.cluster.store.encryption import until_encrypted
from cli.shared import saved_keys
from cli.shared.saved_keys import Keys
from kybern import pki
from kybern.api.errors import StatusError
from kybern.backups.errors import BackupError
from kybern.bootstrap.bundles import CA_FILE
from kybern.bootstrap.certificates import KUBECONFIG_FILE
from kybern.bootstrap.cluster_file import Layout
from kybern.client.kubeconfig import KubeconfigError, read_access
from kybern.client.objects import ObjectsClient
from kybern.client.rest import Api
from kybern.config import encryption
from kybern.config.loading import load
from kybern.config.models import MasterConfig, StoreConfig
from kybern.errors import UserError
from kybern.host import dns_library
from kybern.struct import replace

CALLS = frozenset({*get_args(Call), *get_args(on_master.Step)})
# The caller deletes the join token after use. This expiry covers a caller that is killed first.
_TOKEN_TTL = timedelta(minutes=30)
PAGE_SIZE = 500


async def answer(folder: Path, call: str, argument: bytes) -> object:
    """Carry out one of `CALLS` on this machine, whose configuration is in `folder`, and return the result.

    Raises:
        UserError: when the call fails.
        msgspec.DecodeError: when the argument does not fit the call.
    """
    result: object
    match call:
        case "abilities":
            result = msgspec.json.decode(argument, type=list[str])
        case "list-objects":
            result = await _lists(msgspec.json.decode(argument, type=Listing))
        case "invite":
            token = join_tokens.new_token(master=msgspec.json.decode(argument, type=bool), ttl=_TOKEN_TTL)
            await join_tokens.store_token(folder, token)
            result = join_tokens.invitation(folder, token)
        case "log-position":
            await require_no_majority(load(folder / "store.yaml", StoreConfig))
            result = await asyncio.to_thread(_log_position, folder)
        case "missing-dns-packages":
            result = dns_library.missing(msgspec.json.decode(argument, type=str))
        case "keys":
            result = await _keys(folder, msgspec.json.decode(argument, type=str))
        case "until-encrypted":
            result = await until_encrypted(load(folder / "master.yaml", MasterConfig))
        case "described-nodes":
            result = await node_descriptions.stored(_api(folder, msgspec.json.decode(argument, type=str)))
        case "describe-nodes":
            asked = msgspec.json.decode(argument, type=Describing)
            api = _api(folder, asked.context)
            result = await node_descriptions.apply(api, asked.description, dry_run=asked.dry_run)
        case _:
            result = await on_master.perform(folder, cast("on_master.Step", call), argument)
    return result


def _api(folder: Path, context: str) -> ObjectsClient:
    """Return a client for a context of this master's own kubeconfig."""
    try:
        return ObjectsClient(read_access([folder / KUBECONFIG_FILE], context))
    except KubeconfigError as error:
        raise UserError(str(error)) from error


async def _keys(folder: Path, context: str) -> Keys:
    """Read this master's encryption keys, and ask its API for the backups' password."""
    own = encryption.keys_in(load(folder / "master.yaml", MasterConfig).encryption)
    try:
        keys = await saved_keys.of_cluster(_api(folder, context))
    except BackupError as error:
        raise UserError(str(error)) from error
    # A new cluster may not have published its CA yet.
    return replace(keys, ca_id=pki.own_cluster_id((folder / CA_FILE).read_bytes()), encryption=own)


async def _lists(listing: Listing) -> Lists:
    """List the objects at each path of a `Listing`. A path that fails gets an error message instead."""
    try:
        api = Api(read_access([Path(listing.kubeconfig)], listing.context))
    except KubeconfigError as error:
        raise UserError(str(error)) from error
    lists = Lists({}, {})
    for path in listing.paths:
        try:
            lists.items[path] = await _objects(api, path, listing.omit)
        except StatusError as error:
            # An API that does not answer would make each further path wait too.
            if error.code == 503:
                raise UserError(error.message) from error
            lists.errors[path] = error.message
    return lists


async def _objects(api: Api, path: str, omit: list[tuple[str, str]]) -> list[Any]:
    """Read all pages of the list at an API path, and return its objects without the fields in `omit`."""
    # Paths below /kybern/ take no query parameters, so they are listed without paging.
    objects, query = list[Any](), {} if path.startswith("/kybern/") else {"limit": str(PAGE_SIZE)}
    while True:
        page = await api.get(path, query)
        for item in page["items"] or ():
            for section, name in omit:
                (item.get(section) or {}).pop(name, None)
            objects.append(item)
        if not (token := page.get("metadata", {}).get("continue")):
            return objects
        query["continue"] = token


def _log_position(folder: Path) -> LogPosition:
    """Read the last entry of the store's Raft log. The store and the master are stopped meanwhile."""
    services = service_manager(Layout(folder, DATA_DIR))
    services.stop(["kybern-master", "kybern-store"])
    try:
        return msgspec.json.decode(local_member.read_offline("position", folder / "store.yaml"), type=LogPosition)
    finally:
        services.start(["kybern-store", "kybern-master"])
