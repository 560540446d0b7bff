"""A backup destination: its restic repositories, and the record of which cluster owns the destination.

The ownership record is a separate repository, whose snapshots carry only tags. The record also names the other
repositories, because restic cannot list the repositories in a bucket.
"""

from __future__ import annotations

import base64
import contextlib
from collections.abc import Mapping
from dataclasses import dataclass

from kybern.api.syntax import names
from kybern.backups import keys, marks
from kybern.backups.errors import BackupError, NoRepositoryError
from kybern.backups.keys import Password
from kybern.backups.repository import CLUSTER, IMAGES, Link, Repository
from kybern.backups.restic import CREDENTIALS
from kybern.backups.steps import OWNER, Step, Steps
from kybern.config.models import VolumeBackup
from kybern.config.rules.volume_backup import is_bucket, is_directory, is_sftp
from kybern.pb.v1 import node_agent_pb2 as pb

__all__ = ["CLUSTER", "IMAGES", "OWNER", "Destination", "Ownership", "access_to", "is_repository_name"]

SSH_KEY = "ssh-privatekey"
KNOWN_HOSTS = "known_hosts"
_CA = "ca.crt"
# How the base64 of an OpenSSH private key begins: the format's name, and then the cipher, which is `none` or another.
_OPENSSH_KEY = base64.b64encode(b"openssh-key-v1\0").decode()
_PLAIN_OPENSSH_KEY = base64.b64encode(b"openssh-key-v1\0\0\0\0\4none\0").decode()


def access_to(destination: str, credentials: Mapping[str, bytes], secret: str = "") -> pb.BackupRepository:
    """Build the location and credentials for a destination from the data of the Secret named `secret`. Pure.

    Raises:
        BackupError: saying what the Secret lacks, or which of its values is unusable.
    """
    secret = secret or VolumeBackup().credentials_secret
    access = pb.BackupRepository(location=destination)
    if not is_directory(destination) and not credentials:
        literals = (f"--from-literal={key}=..." for key in CREDENTIALS)
        options = literals if is_bucket(destination) else (f"--from-file={key}=FILE" for key in (SSH_KEY, KNOWN_HOSTS))
        raise BackupError(
            "the destination's credentials are missing: "
            f"kubectl -n {keys.SYSTEM} create secret generic {secret} {' '.join(options)}"
        )
    if is_bucket(destination):
        variables = {*CREDENTIALS, *(key for key in credentials if key.startswith("AWS_"))}
        access.environment.update({key: keys.text_of(credentials, secret, key) for key in sorted(variables)})
        access.ca = credentials.get(_CA, b"")
        if access.ca and b"-----BEGIN CERTIFICATE-----" not in access.ca:
            raise BackupError(f"{_CA} of the Secret {keys.SYSTEM}/{secret} is not a PEM certificate; use --from-file")
    if is_sftp(destination):
        # ssh cannot read a key with the line endings of Windows.
        key = keys.text_of(credentials, secret, SSH_KEY).replace("\r\n", "\n")
        if problem := _ssh_key_problem(key):
            raise BackupError(f"{SSH_KEY} of the Secret {keys.SYSTEM}/{secret} {problem}")
        access.ssh_key = key.encode()
        access.known_hosts = keys.text_of(credentials, secret, KNOWN_HOSTS).encode()
    return access


def _ssh_key_problem(key: str) -> str:
    """Say why ssh cannot use a key. ssh itself would only report that the server denies the login."""
    if "PRIVATE KEY-----" not in key:
        return "is not a private key of OpenSSH; give the file without .pub, with --from-file"
    if "ENCRYPTED" in key or (_OPENSSH_KEY in key and _PLAIN_OPENSSH_KEY not in key):
        return "has a passphrase; make a key without one: ssh-keygen -N '' -f FILE"
    return ""


def is_repository_name(name: str) -> bool:
    """Return whether Kybern could have made a repository of this name."""
    return name in (OWNER, CLUSTER, IMAGES) or not names.label(name)


@dataclass(frozen=True, slots=True)
class Ownership:
    """A destination's ownership record: the owning cluster, and the registered repositories.

    `cluster` is empty if no cluster has claimed the destination.
    """

    cluster: str = ""
    # The term increases with each change of owner.
    term: int = 0
    repositories: frozenset[str] = frozenset()


class Destination:
    """Read access to a backup destination: a directory, bucket or SFTP server that holds restic repositories.

    Methods raise BackupError.
    """

    def __init__(self, access: pb.BackupRepository, password: Password, steps: Steps) -> None:
        self.link = Link(access, password, steps)
        self.location = access.location
        self.password = password

    def repository(self, name: str) -> Repository:
        """Return a handle for the repository of a namespace, `CLUSTER` or `IMAGES`. The repository need not exist."""
        if not is_repository_name(name):
            raise BackupError(f"{name!r} is not the name of a namespace")
        return Repository(self.link, name)

    async def node_access(self, repository: Repository) -> pb.BackupRepository:
        """Return the location, credentials and password with which a node may open a repository."""
        return await repository.node_access()

    async def ownership(self) -> Ownership:
        """Read the destination's ownership record. The result is empty if there is no record."""
        try:
            records = [marks.tags_of(s) for s in (await self.repository(OWNER).step(Step.SNAPSHOTS)).backups]
        except NoRepositoryError:
            return Ownership()
        # The higher id breaks a tie, so two clusters that claim the destination at once agree on the winner.
        term, cluster = max(((marks.number(t, "term"), t["owner"]) for t in records if "owner" in t), default=(0, ""))
        return Ownership(cluster, term, frozenset(tags["repository"] for tags in records if "repository" in tags))

    async def owner(self) -> str:
        """Return the id of the cluster that owns the destination and may write to it; empty if there is none yet."""
        return (await self.ownership()).cluster

    async def names(self, ownership: Ownership | None = None) -> list[str]:
        """Return the sorted names of the destination's repositories."""
        # Stored (0.2.0): that version did not register its repositories, so they can be found only in a directory.
        ownership = ownership or await self.ownership()
        known = {*ownership.repositories, *([OWNER] if ownership.cluster else [])}
        if is_directory(self.location):
            request = pb.VolumeRequest(step=Step.REPOSITORIES, repository=pb.BackupRepository(location=self.location))
            with contextlib.suppress(NoRepositoryError):
                known.update((await self.link.steps(request)).ids)
        return sorted(filter(is_repository_name, known))
