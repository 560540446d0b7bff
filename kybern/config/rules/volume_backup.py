"""The rules for the settings of volume backups. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import PurePosixPath

from kybern.api.syntax import names
from kybern.config.models import Cluster

# As a schedule: no scheduled backups.
NEVER = "never"
_MAX_DESTINATION_LENGTH = 512
_BUCKET = re.compile(r"s3:(https?://)?([A-Za-z0-9.-]+|\[[0-9A-Fa-f:]+\])(:[0-9]{1,5})?(/[A-Za-z0-9][\w.=+-]*)+/?", re.A)
_USER = r"\w[\w.-]*"
_HOST = r"[A-Za-z0-9][A-Za-z0-9.-]*"
_FOLDER = r"/?\w[\w.=+ -]*(/\w[\w.=+ -]*)*/?"
# Neither user nor host can begin with a dash, which ssh would take for an option.
_SFTP = re.compile(rf"sftp:({_USER}@{_HOST}:|//{_USER}@({_HOST}|\[[0-9A-Fa-f:]+\])(:[0-9]{{1,5}})?/){_FOLDER}", re.A)


def is_bucket(destination: str) -> bool:
    """Whether a destination is in S3."""
    return destination.startswith("s3:")


def is_sftp(destination: str) -> bool:
    """Whether a destination is on an SSH server."""
    return destination.startswith("sftp:")


def is_directory(destination: str) -> bool:
    """Whether a destination is a directory of the machines themselves."""
    return destination.startswith("/")


def schedule_problem(schedule: str) -> str:
    """What is wrong with a schedule of backups; empty when nothing is."""
    from kybern.api.helpers import schedules  # noqa: PLC0415 - nodes have no other use for it

    if schedule == NEVER:
        return ""
    if len(schedule) > schedules.MAX_LENGTH or len(schedule.split()) > 5 or schedules.check(schedule):
        return f"{schedule[:60]!r} is not a schedule: write it like `0 3 * * *`, `@daily`, `@every 6h` or `{NEVER}`"
    return ""


def check_volume_backup(cluster: Cluster, named: Callable[[str], str]) -> None:
    """Check `volume_backup`.

    Raises:
        ValueError: naming the field and the rule.
    """
    settings = cluster.volume_backup
    if settings == type(settings)():
        return
    if settings.destination and (problem := _destination_problem(settings.destination, cluster.volumes_dir)):
        if settings.destination != settings.destination.strip():
            problem = "must not begin or end with a space"
        raise ValueError(f"{named('volume_backup.destination')} {problem}")
    if problems := names.subdomain(settings.credentials_secret):
        raise ValueError(f"{named('volume_backup.credentials_secret')} is not the name of a Secret: {problems[0]}")
    for field in ("schedule", "check_schedule"):
        if problem := schedule_problem(getattr(settings, field)):
            raise ValueError(f"{named(f'volume_backup.{field}')}: {problem}")


def _destination_problem(destination: str, volumes_dir: str) -> str:
    """It never quotes the value, which may hold a password by mistake."""
    if len(destination) > _MAX_DESTINATION_LENGTH or not destination.isprintable():
        return f"must be at most {_MAX_DESTINATION_LENGTH} printable characters"
    if is_bucket(destination):
        if destination.startswith("s3://") or not _BUCKET.fullmatch(destination):
            return "must name the server and the bucket, without credentials: s3:https://HOST/BUCKET"
        return ""
    if is_sftp(destination):
        forms = "sftp:USER@HOST:/PATH, or sftp://USER@HOST:PORT//PATH"
        return "" if _SFTP.fullmatch(destination) else f"must name user, server and directory, and no password: {forms}"
    path = PurePosixPath(destination)
    if not path.is_absolute() or ".." in path.parts or len(path.parts) < 2:
        return "must be an absolute path such as /mnt/backup, s3:https://HOST/BUCKET or sftp:USER@HOST:/PATH"
    if path.is_relative_to(volumes_dir):
        return f"must not be among the volumes themselves, in {volumes_dir}"
    return ""
