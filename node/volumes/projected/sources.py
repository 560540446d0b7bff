"""Collects the files of configMap, secret, downwardAPI and projected volumes."""

from __future__ import annotations

import asyncio
import base64
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from kybern.api.types import ConfigMap, Pod
from kybern.api.types.pods import CertificateProjection, DownwardFile, KeyToPath, Projection, TokenProjection, Volume
from kybern.clock import Clock, seconds_until
from kybern.tls import file_stamp
from node.volumes.interface import HostFacts, Sources, Token, VolumeError
from node.volumes.projected.atomic_writer import FileEntry
from node.volumes.projected.certificates import PodCertificate, trust_anchors
from node.volumes.projected.downward_api import pod_field, resource_field

# A token is replaced when this part of its life has passed.
_TOKEN_REFRESH_RATIO = 0.8
# Nearly every pod mounts this ConfigMap, so the pods of a namespace share a recent read of it.
_ROOT_CA_CONFIG_MAP = "kube-root-ca.crt"
_ROOT_CA_TTL = 15.0
_MAX_TOKEN_AGE = 24 * 3600.0
# One key can be projected to any number of paths, and the copies take the node's memory, not the pod's.
MAX_POD_FILES_BYTES = 128 << 20
_PAGE = 4096


@dataclass(frozen=True, slots=True)
class FileOwner:
    """The owner of files: `gid` is the pod's fsGroup, `uid` the user if all containers share one."""

    uid: int | None = None
    gid: int | None = None

    def entry(self, data: bytes, mode: int) -> FileEntry:
        """A file that the pod's group, if it has one, can read."""
        if self.gid is None:
            return FileEntry(data, mode)
        return FileEntry(data, mode | 0o440, gid=self.gid)

    def secret_entry(self, data: bytes, mode: int) -> FileEntry:
        """A token's file, readable only by the pod's group or user if it has one."""
        if self.gid is not None:
            return FileEntry(data, 0o640, -1 if self.uid is None else self.uid, self.gid)
        if self.uid is not None:
            return FileEntry(data, 0o600, uid=self.uid)
        return FileEntry(data, mode)


@dataclass(frozen=True, slots=True)
class _CachedToken:
    token: Token
    # When to replace it, on both clocks: the wall clock may be set back, and the masters go by theirs.
    refresh_at: float
    refresh_by: datetime
    # The stamp of the node's CA file before the token was requested.
    ca_stamp: object


class FileCollector:
    """Remembers tokens and certificates until they are due for replacement; everything else is read each time."""

    def __init__(self, sources: Sources, host: HostFacts, clock: Clock) -> None:
        self._sources = sources
        self._host = host
        self._clock = clock
        self._root_ca_lock = asyncio.Lock()
        self._root_cas: dict[str, tuple[float, ConfigMap]] = {}
        self._tokens: dict[str, dict[tuple[str, str], _CachedToken]] = {}
        self._certificates: dict[str, dict[tuple[str, ...], PodCertificate]] = {}

    async def collect(self, pod: Pod, volume: Volume, owner: FileOwner) -> dict[str, FileEntry]:
        """The files of a volume, by relative path.

        Raises:
            VolumeError: when something that is not optional is missing.
            StatusError: when the API does not answer.
        """
        if volume.config_map is not None:
            source = volume.config_map
            contents = await self._config_map(pod.namespace, source.name, source.optional)
            return _select_items(
                contents, source.items, source.default_mode, source.optional, owner, f'configmap "{source.name}"'
            )
        if volume.secret is not None:
            secret = volume.secret
            contents = await self._secret(pod.namespace, secret.secret_name, secret.optional)
            what = f'secret "{secret.secret_name}"'
            return _select_items(contents, secret.items, secret.default_mode, secret.optional, owner, what)
        if volume.downward_api is not None:
            down = volume.downward_api
            return self._downward(pod, down.items, down.default_mode, owner)
        if volume.projected is not None:
            files: dict[str, FileEntry] = {}
            size = 0
            for projection in volume.projected.sources:
                projected = await self._project(pod, volume, projection, volume.projected.default_mode, owner)
                check_size(size := size + size_of(projected))
                files |= projected
            return files
        raise VolumeError(f'volume "{volume.name}" is not made of files')

    def forget(self, uid: str) -> None:
        """Drop a pod's tokens and keys."""
        self._tokens.pop(uid, None)
        self._certificates.pop(uid, None)

    async def _project(
        self, pod: Pod, volume: Volume, source: Projection, mode: int, owner: FileOwner
    ) -> dict[str, FileEntry]:
        if source.service_account_token is not None:
            token = await self._token(pod, volume.name, source.service_account_token)
            return {source.service_account_token.path: owner.secret_entry(token.text.encode(), mode)}
        if source.config_map is not None:
            reference = source.config_map
            contents = await self._config_map(pod.namespace, reference.name, reference.optional)
            return _select_items(
                contents, reference.items, mode, reference.optional, owner, f'configmap "{reference.name}"'
            )
        if source.secret is not None:
            reference = source.secret
            contents = await self._secret(pod.namespace, reference.name, reference.optional)
            return _select_items(
                contents, reference.items, mode, reference.optional, owner, f'secret "{reference.name}"'
            )
        if source.downward_api is not None:
            return self._downward(pod, source.downward_api.items, mode, owner)
        if source.cluster_trust_bundle is not None:
            anchors = await trust_anchors(self._sources.client, source.cluster_trust_bundle)
            return {source.cluster_trust_bundle.path: owner.entry(anchors, mode)}
        if source.pod_certificate is not None:
            files = await self._certificate(pod, volume.name, source.pod_certificate)
            return {path: owner.secret_entry(data, mode) for path, data in files.items() if path}
        # Kubernetes accepts a source that names nothing.
        return {}

    async def _config_map(self, namespace: str, name: str, optional: bool) -> dict[str, bytes] | None:
        config_map = await (
            self._root_ca(namespace) if name == _ROOT_CA_CONFIG_MAP else self._sources.config_map(namespace, name)
        )
        if config_map is None:
            if optional:
                return None
            raise VolumeError(f'configmap "{name}" not found')
        binary = {key: base64.b64decode(value) for key, value in config_map.binary_data.items()}
        return {**{key: value.encode() for key, value in config_map.data.items()}, **binary}

    async def _root_ca(self, namespace: str) -> ConfigMap | None:
        # Pods that arrive together must share one read too.
        async with self._root_ca_lock:
            return await self._cached_root_ca(namespace)

    async def _cached_root_ca(self, namespace: str) -> ConfigMap | None:
        now = self._clock.monotonic()
        self._root_cas = {key: held for key, held in self._root_cas.items() if now - held[0] < _ROOT_CA_TTL}
        if namespace in self._root_cas:
            return self._root_cas[namespace][1]
        config_map = await self._sources.config_map(namespace, _ROOT_CA_CONFIG_MAP)
        if config_map is not None:
            self._root_cas[namespace] = (now, config_map)
        return config_map

    async def _secret(self, namespace: str, name: str, optional: bool) -> dict[str, bytes] | None:
        secret = await self._sources.secret(namespace, name)
        if secret is None:
            if optional:
                return None
            raise VolumeError(f'secret "{name}" not found')
        return {key: base64.b64decode(value) for key, value in secret.data.items()}

    def _downward(self, pod: Pod, items: Sequence[DownwardFile], mode: int, owner: FileOwner) -> dict[str, FileEntry]:
        files, size = {}, 0
        for item in items:
            if item.field_ref is not None:
                text = pod_field(pod, item.field_ref.field_path, self._host)
            elif item.resource_field_ref is not None:
                text = resource_field(pod, None, item.resource_field_ref, self._host)
            else:
                raise VolumeError(f"the file {item.path!r} has neither fieldRef nor resourceFieldRef")
            files[item.path] = owner.entry(text.encode(), mode if item.mode is None else item.mode)
            check_size(size := size + len(text))
        return files

    async def _certificate(self, pod: Pod, volume: str, projection: CertificateProjection) -> dict[str, bytes]:
        paths = projection.key_path, projection.certificate_chain_path, projection.credential_bundle_path
        held = self._certificates.setdefault(pod.uid, {})
        certificate = held.setdefault((volume, *paths), PodCertificate(self._sources.client, pod, projection))
        issued = await certificate.current(self._clock.now())
        return dict(zip(paths, (issued.key, issued.chain, issued.key + issued.chain), strict=True))

    async def _token(self, pod: Pod, volume: str, projection: TokenProjection) -> Token:
        held = self._tokens.setdefault(pod.uid, {})
        cached = held.get((volume, projection.path))
        now, wall = self._clock.monotonic(), self._clock.now()
        ca_stamp = self._host.ca_file and file_stamp(self._host.ca_file)
        if cached is not None and now < cached.refresh_at and wall < cached.refresh_by and cached.ca_stamp == ca_stamp:
            return cached.token
        token = await self._sources.token(pod, projection.audience, projection.expiration_seconds)
        # To a clock that is behind the masters', a token seems to last longer than it does.
        life = min(seconds_until(token.expires_at, self._clock), projection.expiration_seconds)
        age = min(life * _TOKEN_REFRESH_RATIO, _MAX_TOKEN_AGE)
        held[volume, projection.path] = _CachedToken(token, now + age, wall + timedelta(seconds=age), ca_stamp)
        return token


def size_of(files: Mapping[str, FileEntry]) -> int:
    """Bytes that files take, in whole pages."""
    return sum(-(-max(len(entry.data), 1) // _PAGE) * _PAGE for entry in files.values())


def check_size(size: int) -> None:
    """Raise VolumeError if a pod's files are over the limit."""
    if size > MAX_POD_FILES_BYTES:
        kinds = "configMap, secret, downwardAPI and projected volumes"
        raise VolumeError(f"the {kinds} of a pod may hold {MAX_POD_FILES_BYTES >> 20} MiB together")


def _select_items(
    contents: Mapping[str, bytes] | None,
    items: Sequence[KeyToPath],
    mode: int,
    optional: bool,
    owner: FileOwner,
    what: str,
) -> dict[str, FileEntry]:
    if contents is None:
        return {}
    if not items:
        return {key: owner.entry(data, mode) for key, data in contents.items()}
    files = {}
    for item in items:
        if item.key in contents:
            files[item.path] = owner.entry(contents[item.key], mode if item.mode is None else item.mode)
        elif not optional:
            raise VolumeError(f"references non-existent key {item.key!r} of {what}")
    return files
