"""Adds a cluster to the user's kubeconfig. Entries of other clusters, and the current context, stay as they are.

`up.update_kubeconfig` calls `read`, `place`, `merged` and `write` at the end of `kybern cluster up` and of other
commands that change the masters. A cluster gets the context NAME, and a context NAME/MASTER for each master.
`kybern cluster destroy` removes them with `without`.

A cluster that was restored from a backup has the original's CA, and the original may still run. The two are told apart
by the restore id, which each restore creates and puts into the administrator's certificate.
"""

from __future__ import annotations

import asyncio
import base64
import itertools
import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cli.cluster.users.tokens import claims_of
from kybern import atomic_file, pki
from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.api.records.backups import recovery
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.client._failover import EXTENSION, SERVER_NAME, noted_restore_id
from kybern.client.kubeconfig import Access
from kybern.client.objects import path
from kybern.client.rest import Api
from kybern.config import yaml_file
from kybern.errors import UserError
from kybern.formats import manifest_yaml

Document = dict[str, Any]

_SECTIONS = {"clusters": "cluster", "users": "user", "contexts": "context"}
_ANSWER_TIMEOUT = 8.0


@dataclass(frozen=True, slots=True)
class Credentials:
    """The CA, and the administrator's certificate and key: PEM in base64."""

    ca: str
    certificate: str
    key: str

    def __repr__(self) -> str:
        return "Credentials(...)"

    def access(self, server: str) -> Access:
        """Return the client configuration for reaching the API at the URL `server` with these credentials."""
        ca, certificate, key = map(base64.b64decode, (self.ca, self.certificate, self.key))
        return Access(server, server_name=SERVER_NAME, authority=ca, certificate=certificate, key=key)


def read(files: Sequence[Path]) -> dict[Path, Document]:
    """Read and parse kubeconfig files. A missing file gives an empty document.

    Raises:
        UserError: when a file is not a kubeconfig. Overwriting the file would lose its content.
    """
    documents = {}
    for file in files:
        try:
            document = yaml_file.parse(file.read_bytes()) if file.exists() else None
        except (OSError, ValueError) as error:
            raise UserError(f"{file} cannot be read: {error}", "--kubeconfig names another file") from error
        if not isinstance(document := document or {}, dict) or not all(_is_section(document, s) for s in _SECTIONS):
            raise UserError(f"{file} is not a kubeconfig", "--kubeconfig names another file")
        documents[file] = document
    return documents


def _is_section(document: Document, section: str) -> bool:
    """Return whether a kubeconfig's list of clusters, users or contexts is well-formed or absent."""
    entries = document.get(section) or []
    return isinstance(entries, list) and all(
        isinstance(entry, dict) and isinstance(entry.get(_SECTIONS[section]) or {}, dict) for entry in entries
    )


def _entries(document: Document, section: str) -> dict[str, Document]:
    """Return a kubeconfig's clusters, users or contexts, by name."""
    return {str(entry.get("name")): entry.get(_SECTIONS[section]) or {} for entry in document.get(section) or ()}


def _is_ours(cluster: Document, ca: str) -> bool:
    """Return whether a kubeconfig's cluster entry trusts the CA `ca`, or an earlier CA of the same cluster."""
    entry_pem, cluster_pem = _pem(cluster.get("certificate-authority-data")), _pem(ca)
    # Splitting PEM at its dashes leaves the base64 body of a certificate at every fourth place.
    common_certificates = set(entry_pem.split(b"-----")[2::4]) & set(cluster_pem.split(b"-----")[2::4])
    return bool(common_certificates or pki.cluster_ids(entry_pem) & pki.cluster_ids(cluster_pem))


def _pem(encoded: object) -> bytes:
    """Decode a base64 field of a kubeconfig. An invalid value gives empty bytes."""
    try:
        return base64.b64decode(str(encoded or ""))
    except ValueError:
        return b""


def _restore_id(certificate: object) -> str:
    """Return the restore id in an administrator's certificate. It is empty if the cluster was never restored."""
    try:
        return pki.restore_id_of(pki.identity_of_pem(_pem(certificate)))
    except ValueError:
        return ""


def _is_same_cluster(document: Document, name: str, credentials: Credentials, masters: Sequence[str]) -> bool:
    """Return whether the kubeconfig's entries called `name` are for the cluster of these credentials.

    The CA is not enough to tell, because a restored cluster has the original's. So the restore ids are compared too.
    """
    if not _is_ours(_entries(document, "clusters").get(name, {}), credentials.ca):
        return False
    certificate = _entries(document, "users").get(name, {}).get("client-certificate-data")
    restore_id = _restore_id(certificate) if certificate else noted_restore_id(_entries(document, "clusters")[name])
    if restore_id == _restore_id(credentials.certificate):
        return True
    # A restored cluster that runs on all of the original's masters has replaced the original, and takes its entry.
    noted_masters = masters_of([document], name)
    return bool(noted_masters) and set(noted_masters) <= set(masters)


def place(
    documents: Mapping[Path, Document], name: str, credentials: Credentials, masters: Sequence[str] = ()
) -> tuple[Path, str]:
    """Choose the kubeconfig file and the entry name for a cluster: its existing entry, or else an unused name. Pure.

    `masters` are the ssh destinations of the cluster's masters.
    """
    taken = {e.partition("/")[0] for document in documents.values() for s in _SECTIONS for e in _entries(document, s)}
    names = [name, *(f"{name}-{number}" for number in range(2, len(taken) + 10))]
    for candidate, (file, document) in itertools.product(names, documents.items()):
        context = _entries(document, "contexts").get(candidate, {})
        # The user may have made a context that reaches this cluster with another identity. Such a context is left
        # alone.
        is_ours = _is_same_cluster(document, candidate, credentials, masters)
        if is_ours and context.get("cluster") == context.get("user") == candidate:
            return file, candidate
    return default_file(documents), next(candidate for candidate in names if candidate not in taken)


def default_file(documents: Mapping[Path, Document]) -> Path:
    """Return the kubeconfig file for new entries: the first file that is not empty, or else the first file."""
    return next((file for file, document in documents.items() if document), next(iter(documents)))


def server_of(document: Document, name: str) -> str:
    """Return the server URL of the kubeconfig's cluster `name`, or an empty string if there is no such entry."""
    return str(_entries(document, "clusters").get(name, {}).get("server", ""))


def token_of(document: Document, name: str) -> str:
    """Return the token of the kubeconfig's user `name`, or an empty string."""
    return str(_entries(document, "users").get(name, {}).get("token") or "")


def user_names(documents: Iterable[Document]) -> set[str]:
    """Return the names of the Kybern users whose tokens are in these kubeconfigs."""
    tokens = (token_of(document, name) for document in documents for name in _entries(document, "users"))
    return {claims.name for claims in map(claims_of, tokens) if claims and claims.namespace == USERS_NAMESPACE}


def merged(
    document: Document,
    name: str,
    credentials: Credentials,
    servers: Mapping[str, str],
    masters: Sequence[str] = (),
    token: str = "",
) -> Document:
    """Return the kubeconfig with the cluster's entries added or updated. Pure.

    Each of `servers` gets a context: `NAME` for the key "", and `NAME/KEY` for other keys. The cluster's contexts for
    keys that no longer exist are dropped. Fields that the user has added, such as a namespace, are kept. `masters` are
    the ssh destinations of the masters, which `masters_of` reads back. A `token` replaces the administrator's shared
    certificate and key.
    """
    urls = {f"{name}/{key}" if key else name: url for key, url in servers.items()}
    cluster: Document = {"certificate-authority-data": credentials.ca, "tls-server-name": SERVER_NAME}
    if masters:
        extension = {"ssh": list(masters), "restore": _restore_id(credentials.certificate)}
        cluster["extensions"] = [{"name": EXTENSION, "extension": extension}]
    shared_key = {"client-certificate-data": credentials.certificate, "client-key-data": credentials.key}
    new_entries: dict[str, dict[str, Document]] = {
        "clusters": {entry: {"server": url, **cluster} for entry, url in urls.items()},
        "users": {name: {"token": token} if token else shared_key},
        "contexts": {entry: {"cluster": entry, "user": name} for entry in urls},
    }
    clusters = _entries(document, "clusters")
    obsolete = {e for e in clusters if e.startswith(f"{name}/") and _is_ours(clusters[e], credentials.ca)} - urls.keys()
    result = {"apiVersion": "v1", "kind": "Config", **document}
    for section, field in _SECTIONS.items():
        entries = [dict(entry) for entry in document.get(section) or () if entry.get("name") not in obsolete]
        entries += [{"name": entry} for entry in new_entries[section] if entry not in _entries(document, section)]
        for entry in entries:
            if values := new_entries[section].get(str(entry.get("name"))):
                kept = {
                    key: value for key, value in (entry.get(field) or {}).items() if key not in (*shared_key, "token")
                }
                entry[field] = {**kept, **values}
        result[section] = entries
    if result.get("current-context") in obsolete:
        result["current-context"] = name
    return result


def without(document: Document, name: str) -> Document:
    """Return the kubeconfig without the clusters, users and contexts called `NAME` or `NAME/...`. Pure."""
    result = dict(document)
    for section in _SECTIONS:
        result[section] = [e for e in document.get(section) or () if str(e.get("name")).partition("/")[0] != name]
    if str(result.get("current-context")).partition("/")[0] == name:
        result["current-context"] = ""
    return result


def current_context(documents: Iterable[Document]) -> str:
    """Return the name of the context that kubectl uses, or an empty string."""
    return next((str(document["current-context"]) for document in documents if document.get("current-context")), "")


def masters_of(documents: Sequence[Document], context: str) -> list[str]:
    """Return the masters' ssh destinations that `kybern cluster up` has noted for a context's cluster, if any."""

    def first(section: str, name: object) -> Document:
        """Return the entry of this name from the first kubeconfig that has it, or an empty document."""
        return next((entries[str(name)] for d in documents if str(name) in (entries := _entries(d, section))), {})

    for extension in first("clusters", first("contexts", context).get("cluster")).get("extensions") or ():
        match extension:
            case {"name": name, "extension": {"ssh": [*destinations]}} if name == EXTENSION:
                return list(map(str, destinations))
    return []


def check_writable(file: Path) -> None:
    """Check that a file can be replaced or created.

    Raises:
        UserError: when the file or its folder is not writable.
    """
    folder = next(parent for parent in file.resolve().parents if parent.exists())
    if not os.access(folder, os.W_OK) or (file.exists() and not (file.is_file() and os.access(file, os.W_OK))):
        raise UserError(f"{file} cannot be written; nothing was changed")


def write(file: Path, document: Document) -> None:
    """Replace a kubeconfig, or the file that it links to. Only its owner may read it, since it has a key."""
    atomic_file.write(file.resolve(), manifest_yaml.dump([document]).encode())


async def first_that_answers(credentials: Credentials, servers: Iterable[str]) -> str:
    """Return the first of these URLs at which this computer reaches the cluster's API, or an empty string."""
    for server in dict.fromkeys(filter(None, servers)):
        try:
            async with asyncio.timeout(_ANSWER_TIMEOUT):
                if await _serves_cluster(Api(credentials.access(server)), _restore_id(credentials.certificate)):
                    return server
        except (StatusError, TimeoutError, ValueError):
            continue
    return ""


async def _serves_cluster(api: Api, restore_id: str) -> bool:
    """Return whether an API server belongs to the cluster with this restore id.

    The endpoint or a private address of a restored cluster may lead to the original, which accepts the same
    credentials.
    """
    if not restore_id:
        await api.get("/version", {})
        return True
    stored = await api.get(path(resources.CONFIG_MAPS, recovery.NAMESPACE, recovery.RECOVERY), {})
    record = recovery.recovery_of(stored.get("data") or {})
    return record is not None and record.restore_id in ("", restore_id)
