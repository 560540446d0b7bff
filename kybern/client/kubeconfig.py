"""Reads the server address and credentials from a kubeconfig."""

from __future__ import annotations

import base64
import binascii
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import yaml

from kybern.client import _failover

if TYPE_CHECKING:
    from kybern.client.exec_plugin import Plugin


class KubeconfigError(ValueError):
    """A kubeconfig that cannot be used; the message names the file and the field."""


@dataclass(frozen=True, slots=True)
class Access:
    """One context: the server address and credentials. Certificates are PEM."""

    server: str
    namespace: str = "default"
    # Name in the server's certificate, when it is not the host's.
    server_name: str = ""
    authority: bytes = b""
    certificate: bytes = b""
    key: bytes = b""
    token: str = ""
    insecure: bool = False
    # Whether to ignore `HTTPS_PROXY`.
    direct: bool = False
    # The name of the kubeconfig's cluster entry.
    cluster: str = ""
    # Name and URL of each master that has a context of its own. They are tried when `server` is down.
    masters: tuple[tuple[str, str], ...] = ()
    # Is called with the text of each warning that the API sends.
    on_warning: Callable[[str], None] | None = None
    # Has given the token or the certificate, and gives the next when that expires.
    plugin: Plugin | None = None
    # By server. Copies share it, so that a command which makes several clients waits for a lost master only once.
    _clusters: dict[str, _failover.KnownCluster] = field(default_factory=dict, compare=False, repr=False, kw_only=True)


def default_files(fallback: Path | None = None) -> list[Path]:
    """Where kubectl looks: `KUBECONFIG`, else `~/.kube/config`, else a file of this host."""
    named = [Path(p) for p in os.environ.get("KUBECONFIG", "").split(os.pathsep) if p]
    if named:
        return named
    own = Path.home() / ".kube" / "config"
    return [own] if own.exists() or fallback is None else [fallback]


def read_access(files: Sequence[Path], context: str = "") -> Access:
    """Read the named or current context. With several files, the first to define an entry wins.

    If its user has an exec plugin, this runs it.

    Raises:
        KubeconfigError: no file can be read, or a field is missing or wrong.
    """
    configs = [(f, _read(f)) for f in files if f.exists()]
    if not configs:
        where = ", ".join(map(str, files))
        raise KubeconfigError(f"there is no kubeconfig at {where}: set KUBECONFIG, as for kubectl")
    first = configs[0][0]
    name = context or next((str(d["current-context"]) for _, d in configs if d.get("current-context")), "")
    if not name:
        raise KubeconfigError(f"{first}: current-context is not set")
    _, chosen = _named(configs, "contexts", "context", name)
    cluster_file, cluster = _named(configs, "clusters", "cluster", str(chosen.get("cluster", "")))
    user_file, user = _named(configs, "users", "user", str(chosen.get("user", "")))
    if not cluster.get("server"):
        raise KubeconfigError(f"{cluster_file}: cluster {chosen.get('cluster')}: server is not set")
    where = f"{user_file}: user {chosen.get('user')}"
    if "auth-provider" in user:
        raise KubeconfigError(f"{where}: auth-provider is not supported; use an exec plugin instead")
    document = dict(configs)[cluster_file]
    family, siblings = _family(document, chosen, cluster)
    access = Access(
        server=_server_of(cluster),
        namespace=str(chosen.get("namespace") or "default"),
        server_name=str(cluster.get("tls-server-name") or ""),
        authority=_bytes(cluster_file, cluster, "certificate-authority"),
        certificate=_bytes(user_file, user, "client-certificate"),
        key=_bytes(user_file, user, "client-key"),
        token=_token(user_file, user),
        insecure=bool(cluster.get("insecure-skip-tls-verify")),
        cluster=str(chosen.get("cluster", "")),
        masters=tuple((each.master, each.server) for each in siblings if each.is_master),
    )
    known = _failover.known_cluster(access)
    known.name, known.noted_restore_id = family, _failover.noted_restore_id(cluster)
    known.contexts = {each.server: each.context for each in siblings}
    # As with kubectl, a credential in the file comes first.
    if not user.get("exec") or access.token or access.certificate:
        return access
    from kybern.client.exec_plugin import Plugin, PluginError  # noqa: PLC0415 - few kubeconfigs need it

    try:
        plugin = Plugin(user["exec"], user_file.parent, _for_plugins(access, cluster))
        given = plugin.credential()
    except PluginError as error:
        raise KubeconfigError(f"{where}: exec: {error}") from error
    return replace(access, token=given.token, certificate=given.certificate, key=given.key, plugin=plugin)


def _for_plugins(access: Access, cluster: Mapping[str, Any]) -> dict[str, Any]:
    """A cluster as an ExecCredential describes it."""
    fields = {
        "server": access.server,
        "tls-server-name": access.server_name,
        "insecure-skip-tls-verify": access.insecure,
        "certificate-authority-data": base64.b64encode(access.authority).decode(),
        "config": dict(_entries(cluster, "extensions", "extension")).get("client.authentication.k8s.io/exec"),
    }
    return {name: value for name, value in fields.items() if value}


class _Sibling(NamedTuple):
    """A context that Kybern writes beside a cluster's: `CLUSTER/MASTER` or `USER@CLUSTER-MASTER`."""

    context: str
    entry: str
    master: str
    server: str

    @property
    def is_master(self) -> bool:
        # A name with a dot is no master's. The port of `ssh.tunnel` may lead to another cluster by now.
        return "." not in self.master


def _family(
    document: Mapping[str, Any], context: Mapping[str, Any], cluster: Mapping[str, Any]
) -> tuple[str, list[_Sibling]]:
    """The name of the entry for the whole cluster and the contexts beside it, for any one of these contexts."""
    own, user = str(context.get("cluster")), context.get("user")
    entries = _entries(document, "clusters", "cluster")
    servers = {name: _server_of(entry) for name, entry in entries if _trusts_alike(entry, cluster)}
    families = {name: list(_siblings(document, name, user, cluster)) for name in servers}
    # By its name, `shop-2` may be a master of `shop` or another cluster. Only a cluster shares a server with a master.
    whole = {name for name, siblings in families.items() if any(each.server == servers[name] for each in siblings)}

    def home_of(entry: str) -> str:
        homes = [name for name, siblings in families.items() if entry in (name, *(each.entry for each in siblings))]
        return max(whole.intersection(homes), key=len, default=min(homes, key=len, default=entry))

    name = home_of(own)
    return name, [each for each in families.get(name, ()) if home_of(each.entry) == name]


def _server_of(cluster: Mapping[str, Any]) -> str:
    return str(cluster.get("server")).rstrip("/")


def _siblings(document: Mapping[str, Any], name: str, user: object, cluster: Mapping[str, Any]) -> Iterator[_Sibling]:
    """The contexts beside the entry `name`. The same CA would not be enough, since a drill has the original's."""
    clusters = dict(_entries(document, "clusters", "cluster"))
    for title, other in _entries(document, "contexts", "context"):
        entry = str(other.get("cluster"))
        master = entry[len(f"{name}/") :]
        is_beside = title == entry == f"{name}/{master}" or title == f"{user}@{entry}" == f"{user}@{name}-{master}"
        target = clusters.get(entry, {})
        if is_beside and _trusts_alike(target, cluster) and other.get("user") == user and target.get("server"):
            yield _Sibling(title, entry, master, _server_of(target))


def _trusts_alike(one: Mapping[str, Any], other: Mapping[str, Any]) -> bool:
    same_ca = one.get("certificate-authority-data") == other.get("certificate-authority-data")
    return same_ca and _failover.noted_restore_id(one) == _failover.noted_restore_id(other)


def _entries(document: Mapping[str, Any], plural: str, singular: str) -> Iterator[tuple[str, Mapping[str, Any]]]:
    for entry in document.get(plural) or ():
        if isinstance(entry, dict) and isinstance(entry.get(singular), dict):
            yield str(entry.get("name")), entry[singular]


_Files = Sequence[tuple[Path, Mapping[str, Any]]]


def _read(file: Path) -> Mapping[str, Any]:
    try:
        data = file.read_bytes()
        document = yaml.safe_load(data)
    except (OSError, yaml.YAMLError) as error:
        if isinstance(error, yaml.reader.ReaderError) and error.encoding == "utf-8":
            line = data.count(b"\n", 0, error.position) + 1
            raise KubeconfigError(f"{file}, line {line}: this is not UTF-8 text") from error
        raise KubeconfigError(f"{file} cannot be read: {' '.join(str(error).split())}") from error
    if not isinstance(document, dict):
        raise KubeconfigError(f"{file} is not a kubeconfig")
    return document


def _named(configs: _Files, plural: str, singular: str, name: str) -> tuple[Path, Mapping[str, Any]]:
    """The entry of that name, and the file that it is in."""
    for file, document in configs:
        for title, entry in _entries(document, plural, singular):
            if title == name:
                return file, entry
    raise KubeconfigError(f"{configs[0][0]}: there is no {singular} {name!r}")


def _bytes(file: Path, entry: Mapping[str, Any], name: str) -> bytes:
    """Read a field given inline (`FIELD-data`, base64) or as a path relative to the kubeconfig."""
    if data := entry.get(f"{name}-data"):
        try:
            return base64.b64decode(str(data), validate=False)
        except (binascii.Error, ValueError) as error:
            raise KubeconfigError(f"{file}: {name}-data is not base64") from error
    if not entry.get(name):
        return b""
    path = file.parent / str(entry[name])
    try:
        return path.read_bytes()
    except OSError as error:
        raise KubeconfigError(f"{file}: {name}: {path}: {error.strerror}") from error


def _token(file: Path, user: Mapping[str, Any]) -> str:
    if user.get("token"):
        return str(user["token"])
    try:
        return _bytes(file, {"tokenFile": user.get("tokenFile")}, "tokenFile").decode("utf-8-sig").strip()
    except UnicodeDecodeError:
        raise KubeconfigError(f"{file}: tokenFile: {user['tokenFile']} is not UTF-8 text") from None
