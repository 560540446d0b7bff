"""Computes the files of masters and nodes for each stage of a CA replacement. Reads and writes a master's folder.

`kybern cluster replace-ca` replaces the API's CA, the store's CA and the key that signs service account tokens. It runs
the functions here on a master, through `cli.cluster.keys.on_master`. `folder` is that master's configuration folder.
The `Replacement` record, which each master keeps in it, holds the old CAs, the new CAs with their keys, and the current
stage. `kybern.bootstrap.ca_replacement` lists the stages.

A stage's files are derived from the `Replacement` record alone, so writing them again repairs an interrupted write.
"""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path

from kybern import pki
from kybern.bootstrap import bundles, ca_replacement, certificates, membership
from kybern.bootstrap.bundles import CA_FILE
from kybern.bootstrap.ca_replacement import Replacement, Stage
from kybern.bootstrap.certificates import STORE_CA_FILE, TOKEN_KEY_FILE, ClusterCAs, Files
from kybern.bootstrap.cluster_file import Layout, api_names
from kybern.config.loading import load
from kybern.config.models import MasterConfig, StoreConfig
from kybern.errors import UserError
from kybern.struct import replace


def check_master(folder: Path) -> None:
    """Check that the master's daemons use the default key and certificate paths, which a replacement writes.

    Raises:
        UserError: naming the first setting that points elsewhere.
    """
    layout = Layout(folder, folder)
    master, store = load(folder / "master.yaml", MasterConfig), load(folder / "store.yaml", StoreConfig)
    paths = [("service_account_key in master.yaml", master.service_account_key, folder / TOKEN_KEY_FILE)]
    for field, actual, usual in (
        ("tls in master.yaml", master.tls, layout.tls("master", "ca")),
        ("client_tls in master.yaml", master.client_tls, layout.tls("master-client", "ca")),
        ("store_tls in master.yaml", master.store_tls, layout.tls("store-client", "store-ca")),
        ("tls in store.yaml", store.tls, layout.tls("store", "store-ca")),
    ):
        paths += [(field, actual.cert, usual.cert), (field, actual.key, usual.key), (field, actual.ca, usual.ca)]
    for field, actual_path, usual_path in paths:
        if actual_path.resolve() != usual_path.resolve():
            raise UserError(f"{field} names {actual_path}, and Kybern can only replace {usual_path}")


def new_replacement(folder: Path, now: datetime) -> Replacement:
    """Generate new CAs and a new service account key, and return the record of a new replacement. Writes nothing."""
    name = bundles.read_cluster(folder).cluster.name
    cas = ClusterCAs(
        pki.new_ca(f"{name}-ca", now, replaces=pki.load_certificates(folder / CA_FILE)[0]),
        pki.new_ca(f"{name}-store-ca", now, replaces=pki.load_certificates(folder / STORE_CA_FILE)[0]),
        pki.new_private_key_pem(),
    )
    old = {file: (folder / file).read_bytes().rstrip() + b"\n" for file in (CA_FILE, STORE_CA_FILE)}
    new = {CA_FILE: cas.api.cert_pem, STORE_CA_FILE: cas.store.cert_pem, TOKEN_KEY_FILE: cas.service_account_key}
    return Replacement(secrets.token_hex(8), Stage.TRUST_BOTH, old, new | cas.files())


def write_master(folder: Path, replacement: Replacement, now: datetime) -> None:
    """Write a stage's record and files on a master. The record has `applied` unset until the daemons have restarted.

    Raises:
        UserError: when the master is in the middle of another replacement, or in a later stage.
    """
    # A master never returns to an earlier stage, and does not take up another replacement while its own may still
    # accept old credentials.
    stored = ca_replacement.read(folder / "pki")
    if stored is not None and (
        stored.stage > replacement.stage if stored.id == replacement.id else stored.blocks_issuing
    ):
        raise UserError("another run has gone on replacing the CAs of this master; nothing was changed")
    ca_replacement.write(folder / "pki", replace(replacement, applied=False))
    if replacement.stage is Stage.FINISHED:
        return
    files: Files = {}
    if replacement.stage >= Stage.NEW_CERTIFICATES:
        files = membership.own_certificates(folder, _new_cas(replacement), now)
        # The new signing keys stay in the record alone until ISSUE_AGAIN, when all old credentials are refused.
        # Otherwise the holder of an old credential could get a new one with it.
        del files[TOKEN_KEY_FILE]
    if replacement.stage is Stage.ISSUE_AGAIN:
        files |= replacement.new
    bundles.write(folder, files | _trusted(replacement), force=True)
    # admin.kubeconfig is rewritten too, because it embeds the CAs that the master trusts.
    file, name = bundles.read_cluster(folder), membership.local_master_name(folder)
    bundles.write(folder, certificates.kubeconfig_of(file, folder, name), force=True)


def files_of_nodes(folder: Path, addresses: Mapping[str, str], now: datetime) -> dict[str, Files]:
    """Return each node's CA file for this master's stage, and from NEW_CERTIFICATES on also its new certificate.

    Raises:
        UserError: when a node claims an address by which clients recognize the API.
    """
    replacement, file = ca_replacement.read(folder / "pki"), bundles.read_cluster(folder)
    for name, address in addresses.items():
        if address in api_names(file) and file.members.get(name) != address:
            raise UserError(f"the node {name} claims the API's address {address}", "correct its node.yaml")
    if replacement is None or replacement.stage is Stage.FINISHED:
        ca = membership.load_cluster_cas(folder).api
    elif replacement.stage >= Stage.NEW_CERTIFICATES:
        ca = _new_cas(replacement).api
    else:
        ca = None
    files = {name: {CA_FILE: (folder / CA_FILE).read_bytes()} for name in addresses}
    for name, address in addresses.items():
        if ca is not None:
            issued = certificates.node_files(file, name, address, ca, now, membership.CERTIFICATE_LIFETIME)
            files[name] = issued | files[name]
    return files


def _trusted(replacement: Replacement) -> Files:
    """Return the CA files for a stage: both CAs until the old ones are refused, and then only the new.

    The old CA comes first, because the first CA in a file must be that of `ca.key`.
    """
    trusts_both = replacement.stage < Stage.REFUSE_OLD_CAS
    return {name: (old if trusts_both else b"") + replacement.new[name] for name, old in replacement.old.items()}


def _new_cas(replacement: Replacement) -> ClusterCAs:
    """Load the new CAs and the new service account key from a replacement's record."""
    api, store = (certificates.ca_in(replacement.new, name) for name in ("ca", "store-ca"))
    if api is None or store is None:
        raise UserError("the record of the replacement lacks the key of a new CA")
    return ClusterCAs(api, store, replacement.new[TOKEN_KEY_FILE])
