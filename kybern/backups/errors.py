"""The errors of backups, and their conversion to and from the API status that a node sends to a master."""

from __future__ import annotations

from kybern.api.errors import Reason, StatusError


class BackupError(Exception):
    """A backup, restore or move cannot be done; the message is for the user."""


class NoRepositoryError(BackupError):
    """The destination answers, but the repository does not exist there."""


class WrongPasswordError(BackupError):
    """No key of the repository accepts the password."""


class LockedError(BackupError):
    """Another process has locked the repository, or has left its lock behind."""


class NoSpaceError(BackupError):
    """A disk is full."""


class NotOwnerError(BackupError):
    """This cluster may not write to the destination, because it is not the owner or is in a drill."""


# The whole message of a WrongPasswordError from restic.
WRONG_PASSWORD = "wrong password"  # noqa: S105 - a message
_NO_SPACE = ("no space left on device", "disk quota exceeded", "quota exceeded", "minimum free drive threshold")


def from_message(message: str) -> BackupError:
    """Classify an error message by its text, and return the matching kind of BackupError."""
    if message == WRONG_PASSWORD:
        return WrongPasswordError(message)
    return (NoSpaceError if any(words in message.lower() for words in _NO_SPACE) else BackupError)(message)


def to_status(error: Exception) -> StatusError:
    """Convert the error of a backup step to the StatusError that a node sends to the master."""
    if isinstance(error, NoRepositoryError):
        return StatusError(404, Reason.NOT_FOUND, str(error))
    if isinstance(error, LockedError):
        return StatusError(409, Reason.CONFLICT, str(error))
    return StatusError(400, Reason.BAD_REQUEST, str(error))


def from_status(error: StatusError) -> BackupError:
    """Convert a StatusError from a node back to the matching kind of BackupError."""
    if error.reason == Reason.NOT_FOUND:
        return NoRepositoryError(error.message)
    return LockedError(error.message) if error.reason == Reason.CONFLICT else from_message(error.message)
