"""Writes the configuration and the store of a restored cluster's first master onto an empty machine.

`kybern backup restore` calls `prepare`, which reads a backup of the cluster's state into memory and adapts it. The
original's machines are removed, and each claim gets a hold: an annotation that keeps pods away until the masters have
restored its data. The cluster starts as a drill, in which settings that would disturb a running original are withheld.

`cluster.yaml` is written first and the store's data last, so after an interruption the command either starts over or
has only the daemons left to start.
"""

from __future__ import annotations

import asyncio
import json
import secrets
import sys
from dataclasses import dataclass
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path

import msgspec

from cli.cluster.users.restored import carry_revocations_over, notes_on_credentials
from cli.data.backups.restoring.source import Source, describe, keyring_of
from cli.shared import reporting
from cli.shared.reporting import Report
from kybern import command
from kybern.api import resources
from kybern.api.records import migrations, record_json
from kybern.api.records.backups import recovery
from kybern.api.records.backups.recovery import Recovery
from kybern.api.records.backups.volume_backups import PASSWORD_SECRET, Backup
from kybern.api.types import Secret
from kybern.backups import keys
from kybern.backups.cluster_state import IMAGES_KEYS, IMAGES_TAG
from kybern.backups.errors import BackupError
from kybern.backups.restore import drill_settings, saved_claims
from kybern.backups.restore.new_cluster import NewCluster, own_labels
from kybern.bootstrap import cluster_file, host_files, saved_files, settings_editor
from kybern.bootstrap.bundles import CLUSTER_FILE
from kybern.bootstrap.cluster_file import ClusterFile, Layout
from kybern.config import legacy_defaults, settings
from kybern.config.models import Cluster, MasterConfig
from kybern.daemon import StartupError
from kybern.document import Document
from kybern.errors import UserError
from kybern.formats.snapshots import KeyLine
from kybern.linux import memory_file
from kybern.pki import utc_now

_DAEMON_FILES = (CLUSTER_FILE, "store.yaml", "master.yaml", "node.yaml")


@dataclass(frozen=True, slots=True)
class FirstMaster:
    """The options for the first master of a restored cluster: its folders, name, address and endpoint.

    No volume is restored until `min_nodes` nodes are ready.
    """

    layout: Layout
    name: str
    address: str
    endpoint: str
    min_nodes: int


def is_prepared(layout: Layout) -> bool:
    """Return whether an earlier run of the restore has written this machine's configuration and store.

    Raises:
        UserError: when the machine belongs to a cluster that no restore has made.
    """
    file = host_files.existing_cluster(layout.folder)
    # An interrupted `kybern-store restore` leaves the file `restoring`, and such a store is incomplete.
    has_store = (layout.data / "store/identity.json").exists() and not (layout.data / "store/restoring").exists()
    if file is not None and file.restore_id and len(file.members) == 1 and not has_store:
        return False
    if file is not None and file.restore_id and has_store:
        return True
    paths = (*(layout.folder / name for name in _DAEMON_FILES), layout.data / "store/identity.json")
    if (present := next((path for path in paths if path.exists()), None)) is not None:
        raise UserError(
            f"{present} exists: this machine belongs to a cluster, and nothing was changed",
            "restore on an empty machine (`kybern reset` empties this one), or name one namespace with --namespace",
        )
    return False


async def prepare(source: Source, prefix: str, master: FirstMaster, tell: Report) -> None:
    """Write this machine's configuration and store from a cluster backup, so that it can start as the first master.

    The backup's id begins with `prefix`; an empty prefix means the newest backup.

    Raises:
        UserError, BackupError: when the backup cannot be used. Nothing is written before the whole backup is read.
    """
    networks = await asyncio.to_thread(_networks_of, master.address)
    backup = (await source.states(prefix))[0]
    tell(f"Restoring {describe(backup)}.")
    for warning in backup.warnings:
        tell(reporting.warning(warning))
    state, now = await source.read(backup), utc_now()
    cluster = NewCluster(state.keys, keyring_of(state), now)
    if prefix:
        await add_later_revocations(source, backup, cluster, tell)
    original = saved_files.config_in(state.files, CLUSTER_FILE, ClusterFile)
    base = saved_files.config_in(state.files, "master.yaml", MasterConfig).cluster
    written = legacy_defaults.file_settings(state.files["master.yaml"])
    base, withheld = _store_drill_settings(cluster, base, written, source, networks, tell)
    endpoint = master.endpoint or original.url_of(master.address)
    members = {master.name: master.address}
    file = ClusterFile(endpoint, members, base, original.ports, restore_id=secrets.token_hex(8))
    cluster_file.check(file)
    files = saved_files.restored(state.files, file, master.layout, now)
    if original.endpoint not in (*map(original.url_of, original.members.values()), endpoint) and not master.endpoint:
        files.notes.append(f"the original's kubeconfigs name {original.endpoint}, and this cluster's name {endpoint}")
    for node, labels in own_labels(cluster.all("nodes")).items():
        files.notes.append(f"node {node} had the labels {' '.join(f'{k}={v}' for k, v in labels.items())}")
    for claim in cluster.undelete_claims_in_use():
        tell(saved_claims.undeleted_note(claim))
    for claim in cluster.all("persistentvolumeclaims"):
        if claim.deleting:
            files.notes.append(f"claim {claim.namespace}/{claim.name} was being deleted, and is not restored")
    cluster.leave_machines_behind()
    claims, namespaces = cluster.all("persistentvolumeclaims"), cluster.all("namespaces")
    awaited = await source.awaited(claims, backup if prefix else None, tell, namespaces)
    cluster.hold_claims({key: msgspec.structs.replace(one, min_nodes=master.min_nodes) for key, one in awaited.items()})
    _store_recovery_record(cluster, backup, master.name, withheld, file.restore_id)
    for note in (*files.notes, *notes_on_credentials(cluster)):
        tell(f"note: {note}")
    files.write(master.layout.folder)
    await asyncio.to_thread(_create_store, cluster.keys, master.layout.folder, file.restore_id)
    tell(f"{master.layout.folder}: restored {len(cluster.objects)} objects, with {master.name} as the first master.")


async def add_later_revocations(source: Source, backup: Backup, cluster: NewCluster, tell: Report) -> None:
    """Copy the revocations of the same cluster's newest backup into the older backup that is being restored.

    Otherwise a user who was removed after the older backup would get access again. If the newest backup cannot be read,
    that is only a warning, because its damage may be the reason why an older one was chosen.
    """
    newest = next(one for one in await source.states() if one.cluster == backup.cluster)
    if newest.id == backup.id:
        return
    try:
        state = await source.read(newest)
        carry_revocations_over(NewCluster(state.keys, keyring_of(state), cluster.now), cluster)
    except (BackupError, UserError, StartupError) as error:
        tell(
            reporting.warning(
                f"later removals of users are not known, since backup {newest.short_id} cannot be read: {error}"
            )
        )


def _networks_of(address: str) -> list[IPv4Network]:
    """Return this machine's IPv4 networks. Raise UserError unless the machine has the given address."""
    try:
        links = json.loads(command.run(["ip", "-4", "-json", "address"]).stdout)
    except command.CommandError as error:
        raise UserError(str(error), "apt-get install iproute2") from error
    own = [IPv4Interface(f"{a['local']}/{a['prefixlen']}") for link in links for a in link.get("addr_info", ())]
    if not any(address == str(one.ip) or (one.is_loopback and address.startswith("127.")) for one in own):
        raise UserError(f"--address {address}: this machine has {', '.join(str(one.ip) for one in own)}")
    return [one.network for one in own]


def _store_drill_settings(
    cluster: NewCluster, base: Cluster, written: Document, source: Source, networks: list[IPv4Network], tell: Report
) -> tuple[Cluster, dict[str, object]]:
    """Put the drill's settings, and the destination's password and credentials, into the restored state.

    `written` has the settings that the saved master's file names. Returns the settings for the configuration files, and
    the settings that are withheld until the drill ends.
    """
    text = (cluster.system(resources.CONFIG_MAPS, settings.NAME).get("data") or {}).get(settings.KEY, "")
    try:
        stored = settings.parse(text)
        if (done := migrations.key_of(migrations.ONE_SET_OF_DEFAULTS)) not in cluster.keys:
            stored, cluster.keys[done] = legacy_defaults.migrated(written, stored), b""
        drill = drill_settings.for_drill(base, stored, source.location, networks)
    except ValueError as error:
        raise UserError(f"the backup's settings cannot be used: {error}") from error
    for note in drill.notes:
        tell(f"note: {note}")
    cluster.put_system(resources.CONFIG_MAPS, settings.NAME, {settings.KEY: settings_editor.dump(drill.stored)})
    if source.credentials:
        name = settings.overlay(drill.base, settings.known(drill.stored)).volume_backup.credentials_secret
        cluster.add_to_secret(name, source.credentials)
    # The password may have been changed since the backup. The Secret gets the password that opened the destination, and
    # keeps the backup's own as previous passwords.
    try:
        earlier = keys.password_of(msgspec.convert(cluster.system(resources.SECRETS, PASSWORD_SECRET), Secret)).all
    except (BackupError, msgspec.ValidationError):
        earlier = ()
    secret = keys.secret_of(keys.Password(source.password, private=True, previous=earlier))
    annotations = secret["metadata"].get("annotations") or {}
    cluster.put_system(resources.SECRETS, PASSWORD_SECRET, secret["data"], **annotations)
    return drill.base, drill.withheld


def _store_recovery_record(
    cluster: NewCluster, backup: Backup, master: str, withheld: dict[str, object], restore_id: str
) -> None:
    """Add the ConfigMap that tells the masters from which backup the cluster was restored, and what is left to do."""
    has_images = any(key.startswith(IMAGES_KEYS) for key in cluster.keys)
    images = backup.tags.get(IMAGES_TAG, "")
    record = Recovery(
        backup.id,
        backup.time,
        master if has_images else "",
        images,
        drill=True,
        withheld=withheld,
        restore_id=restore_id,
    )
    cluster.put_system(resources.CONFIG_MAPS, recovery.RECOVERY, {recovery.RECORD: record_json.encode(record)})


def _create_store(pairs: dict[bytes, bytes], folder: Path, token: str) -> None:
    """Create the store's data directory with these keys, by running `kybern-store restore`.

    The keys include Secrets, so they are passed in an in-memory file.
    """
    with memory_file("keys") as file:
        for key, value in sorted(pairs.items()):
            file.write(msgspec.json.encode(KeyLine(key, value)) + b"\n")
        file.flush()
        listed = f"{Path('/proc/self').resolve()}/fd/{file.fileno()}"
        options = [f"--config={folder / 'store.yaml'}", f"--token={token}", "--keys", listed]
        result = command.run([sys.executable, "-P", "-m", "store.main", "restore", *options], timeout=None, check=False)
    if result.returncode != 0:
        reason = result.stderr.strip().rpartition("\n")[2]
        raise UserError(f"the store cannot be created: {reason}", "fix that, and type the command again")
