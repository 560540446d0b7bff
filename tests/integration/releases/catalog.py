"""The releases, the formats that each has, and the values that were stored in them.

An archive holds those of these files that its release can write:

    store/              the store's data directory after `kill -9`, with a snapshot and the log behind it
    store.snapshot      from `kybern store snapshot save`
    keys.json           all keys, as the release's store answered them to etcdctl
    etc/                the configuration files and the encryption keys
    node/               the node's data directory, without the pods' directories
    volumes/            the directories of local volumes, and their trash; attributes.json has their extended attributes
    backups/            the backups' destination
    replication.json    the objects of a replicated volume, and the records and file sizes of its copies
    notes/              a Compose project's folder, as it was applied last
    export/             the export of the namespace `site`
    usage-history       the master's file
    machines.yaml       the cluster file of `kybern cluster`

All keys and passwords in an archive were made for it and protect nothing. No test uses its certificates, which expire.
"""

from __future__ import annotations

import enum
from pathlib import Path

from tests.image_archives import tar


class Format(enum.Enum):
    STORE = enum.auto()
    LOCAL_VOLUMES = enum.auto()
    ENCRYPTION = enum.auto()
    VOLUME_IDENTITIES = enum.auto()
    VOLUME_BACKUPS = enum.auto()
    IMAGES = enum.auto()
    SETTINGS = enum.auto()
    CLUSTER_BACKUPS = enum.auto()
    REPLICATION = enum.auto()
    KEPT_LOGS = enum.auto()
    CLUSTER_FILE = enum.auto()
    TRASH = enum.auto()
    USERS = enum.auto()
    REVOCATIONS = enum.auto()
    COMPOSE_RECORDS = enum.auto()
    NEW_CLUSTER_SETTINGS = enum.auto()
    EXPORTS = enum.auto()
    # Pins, ways back and scheduled tasks.
    COMPOSE_UPDATES = enum.auto()
    ACCESS_LOGS = enum.auto()
    USAGE = enum.auto()
    # A project's journal, and its deploys from before the previous one.
    DEPLOY_HISTORY = enum.auto()
    # The Ingresses and Secrets that `x-kybern.https` gives a site with a password, a redirect and other settings.
    COMPOSE_SITES = enum.auto()
    MOVED_OUT_CLAIMS = enum.auto()
    # The slots that say which releases of a project a rollback can return to.
    COMPOSE_RELEASE_STATES = enum.auto()


# Each release's commit, oldest first, with the formats that it introduced.
RELEASES: dict[str, set[Format]] = {
    "c6ea0a7": {Format.STORE},
    "8ec0250": {Format.LOCAL_VOLUMES, Format.ENCRYPTION},
    "240dd752": {Format.VOLUME_IDENTITIES, Format.VOLUME_BACKUPS, Format.IMAGES, Format.SETTINGS},
    "603144f2": {Format.CLUSTER_BACKUPS, Format.REPLICATION, Format.KEPT_LOGS, Format.CLUSTER_FILE},
    "fe3da8da": {Format.TRASH, Format.USERS, Format.REVOCATIONS, Format.COMPOSE_RECORDS},
    "392f42b6": {Format.NEW_CLUSTER_SETTINGS, Format.EXPORTS, Format.COMPOSE_UPDATES, Format.ACCESS_LOGS, Format.USAGE},
    "526db4c8": {Format.DEPLOY_HISTORY, Format.COMPOSE_SITES, Format.MOVED_OUT_CLAIMS},
    "1821643e": {Format.COMPOSE_RELEASE_STATES},
}

# Where the cluster's files were while it ran. Paths in the archives begin with this on every machine.
HOME = Path("/srv")
DESTINATION = HOME / "backups"
LAYER = tar({"index.html": b"the shop's front page\n"})


def releases_with(stored: Format) -> list[str]:
    """The release that introduced a format, and all later releases."""
    first = next(index for index, formats in enumerate(RELEASES.values()) if stored in formats)
    return list(RELEASES)[first:]


def archive_of(release: str) -> Path:
    return Path(__file__).parent / "fixtures" / f"{release}.tar.xz"
