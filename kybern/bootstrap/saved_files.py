"""A master's files in a backup of the cluster, and the files that the first master of a restored cluster gets."""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import TypeVar

from kybern import pki, presence
from kybern.bootstrap import bundles, ca_replacement, rejoin
from kybern.bootstrap.bundles import CA_FILE, CLUSTER_FILE, PLUGINS
from kybern.bootstrap.certificates import ENCRYPTION_FILE, ClusterCAs, Files, admin_files, ca_in, master_files
from kybern.bootstrap.cluster_file import ClusterFile, Layout, master_config, store_config
from kybern.bootstrap.membership import CERTIFICATE_LIFETIME
from kybern.config.loading import parse
from kybern.config.models import MasterConfig, PowerOffHook, StoreConfig
from kybern.errors import UserError
from kybern.struct import replace

_Config = TypeVar("_Config")

_CA_KEY = "pki/ca.key"
_TOKEN_KEY = "pki/service-account.key"  # noqa: S105 - a file name
_AUTHENTICATION = "authentication.yaml"
_AUDIT_POLICY = "audit-policy.yaml"
_POWER_OFF = "power-off"
_MAX_SCRIPT_BYTES = 1 << 20


def collect(config: MasterConfig) -> Files:
    """What a backup needs of this master. Blocks.

    Raises:
        UserError: when it lacks the CA's key, or a file cannot be read.
    """
    folder = config.issuing_dir or config.tls.ca.parents[1]
    if not presence.exists(folder / _CA_KEY):
        hint = "`sudo kybern certs renew --authority` there fetches it"
        raise UserError(f"master {config.name} does not have the CA's key", hint)
    paths = {
        **{name: folder / name for name in (CLUSTER_FILE, CA_FILE, _CA_KEY)},
        _TOKEN_KEY: config.service_account_key,
        ENCRYPTION_FILE: config.encryption,
        _AUTHENTICATION: config.authentication,
        _AUDIT_POLICY: config.audit.policy if config.audit is not None else None,
        **{
            name: folder / name
            for name in ("store.yaml", "pki/store-ca.crt", "pki/store-ca.key")
            if presence.exists(folder / name)
        },
        # A master does not start without the plugins that its configuration names.
        **bundles.plugins_in(folder),
    }
    try:
        files = {name: path.read_bytes() for name, path in paths.items() if path is not None}
    except OSError as error:
        raise UserError(f"master {config.name} cannot read {error.filename}: {error.strerror}") from error
    if (replacement := ca_replacement.read(folder / "pki")) is not None and replacement.blocks_issuing:
        # The keys are still the old ones, and a restored cluster needs their certificates.
        files |= replacement.old
    return files | _script_of(config.controllers.power_off) | {"master.yaml": bundles.encode_config(config)}


def _script_of(hook: PowerOffHook | None) -> Files:
    """A compiled program is the system's business."""
    with contextlib.suppress(OSError):
        path = Path(shutil.which(hook.command[0]) or hook.command[0]) if hook is not None else None
        if path is not None and path.stat().st_size <= _MAX_SCRIPT_BYTES and (text := path.read_bytes())[:2] == b"#!":
            return {_POWER_OFF: text}
    return {}


def config_in(saved: Mapping[str, bytes], name: str, kind: type[_Config]) -> _Config:
    """One of the saved configurations.

    Raises:
        UserError: when it is missing, or this version cannot use it.
    """
    try:
        return parse(saved[name], kind, Path("/"))
    except (KeyError, ValueError) as error:
        hint = "install the version of Kybern that made the backup, or a later one"
        raise UserError(f"{name} in the backup cannot be used: {error}", hint) from error


@dataclass(slots=True)
class RestoredFiles:
    """A master's files, and what the administrator should know about them."""

    files: Files
    notes: list[str] = field(default_factory=list)

    def write(self, folder: Path) -> None:
        """Write them; first `cluster.yaml`, by which a repeated restore knows them for its own.

        Raises:
            UserError: when one cannot be written.
        """
        bundles.write(folder, {CLUSTER_FILE: self.files[CLUSTER_FILE]}, force=True)
        bundles.write(folder, self.files, force=True)
        if _POWER_OFF in self.files:
            (folder / _POWER_OFF).chmod(0o700)


def restored(saved: Mapping[str, bytes], file: ClusterFile, layout: Layout, now: datetime) -> RestoredFiles:
    """The files of the only master of `file`, with the saved keys and settings.

    The store gets a new CA: a master of the original that still looks for a member at this address must not find one.

    Raises:
        UserError: when the saved files cannot be used.
    """
    (name,) = file.members
    if (ca := ca_in(dict(saved))) is None:
        raise UserError("the backup does not have the CA's key")
    store_ca = pki.new_ca(f"{file.cluster.name}-store-ca", now)
    cas = ClusterCAs(ca, store_ca, saved[_TOKEN_KEY], saved.get(ENCRYPTION_FILE, b""))
    files = cas.files() | master_files(file, name, cas, now, CERTIFICATE_LIFETIME)
    files |= admin_files(file, ca, now, CERTIFICATE_LIFETIME, name)
    # The CA's file may hold a second CA.
    files |= {kept: saved[kept] for kept in (CA_FILE, _AUTHENTICATION, _AUDIT_POLICY) if kept in saved}
    files |= {path: text for path, text in saved.items() if path.startswith(f"{PLUGINS}/")}
    result = RestoredFiles(files)
    store = fresh = store_config(file, name, layout)
    if "store.yaml" in saved:
        store = rejoin.store(config_in(saved, "store.yaml", StoreConfig), fresh)
        store = replace(
            store, data_dir=fresh.data_dir, backup_directory=fresh.backup_directory, initial_state=fresh.initial_state
        )
    master = _master(saved, master_config(file, name, layout), layout.folder, result)
    configs = {CLUSTER_FILE: file, "store.yaml": store, "master.yaml": master}
    files |= {config_name: bundles.encode_config(config) for config_name, config in configs.items()}
    return result


def _master(saved: Mapping[str, bytes], fresh: MasterConfig, folder: Path, result: RestoredFiles) -> MasterConfig:
    old = config_in(saved, "master.yaml", MasterConfig)
    audit, hook = old.audit, old.controllers.power_off
    if audit is not None:
        audit = replace(audit, policy=folder / _AUDIT_POLICY)
        if not os.access(audit.log.parent, os.W_OK):
            result.notes.append(
                f"the audit log is off, because {audit.log.parent} is missing; its policy is {audit.policy}"
            )
            audit = None
    if hook is not None and shutil.which(hook.command[0]) is None:
        if _POWER_OFF in saved:
            result.files[_POWER_OFF] = saved[_POWER_OFF]
            hook = replace(hook, command=[str(folder / _POWER_OFF), *hook.command[1:]])
        else:
            result.notes.append(f"the power-off hook is left out, because {hook.command[0]} is not installed here")
            hook = None
    return replace(
        fresh,
        scheduler=old.scheduler,
        controllers=replace(old.controllers, power_off=hook),
        authentication=old.authentication and folder / _AUTHENTICATION,
        encryption=old.encryption and folder / ENCRYPTION_FILE,
        audit=audit,
        log=old.log,
        api_workers=old.api_workers,
    )
