"""The options of `up`, of a rollback, and of the commands that prepare a project, such as `run`."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum

from cli.compose.draft.renames import Renames
from cli.compose.mounted import Parent
from kybern.api.records.compose.deploys import Command


class Recreate(StrEnum):
    """The choice of which existing services get new pods."""

    CHANGED = "changed"
    ALWAYS = "always"
    NEVER = "never"


@dataclass(frozen=True)
class Consent:
    """The risks to data that the user has accepted. The first three fields have the claims that those options name."""

    leave_behind: Collection[str] = ()
    share: Collection[str] = ()
    copy_again: Collection[str] = ()
    # --force-conflicts, which lets a bind mount start without the data that it has now.
    force: bool = False
    no_data: bool = False


@dataclass(frozen=True)
class ApplyOptions:
    """The user's options. `timeout` is the limit of each wait, in seconds."""

    prune: bool = False
    force: bool = False
    timeout: float = 300.0
    strict: bool = False
    dry_run: bool = False
    wait: bool = False
    # Whether new claims get the data that this computer has for them.
    with_data: bool = True
    # The old and new names of services, volumes and folders.
    renames: Renames = ()
    # The claims that may be left behind, get a second writer, or be filled from an outdated source.
    consent: Consent = field(default_factory=Consent)
    # The services to apply, as the file names them; all if there are none. The others stay as they are.
    services: Sequence[str] = ()
    with_dependencies: bool = True
    # The services whose Secrets, claims and other objects are applied, but not their workloads, as for `run`.
    idle: Sequence[str] = ()
    # Whether the idle services also get their sites and published ports.
    publishes_idle: bool = False
    # Further services that run again if they have ended, as the named ones do.
    rerun: Sequence[str] = ()
    # ALWAYS recreates only the named services, not their dependencies.
    recreate: Recreate = Recreate.CHANGED
    # Whether the services that ALWAYS recreates also get new, empty anonymous volumes.
    renews_volumes: bool = False
    # A `pull_policy` that overrides the file's: always, missing or never.
    pull: str = ""
    # Whether the namespace gets this computer's logins for the images' registries.
    with_registry_auth: bool = False
    # Whether claims are backed up before their services get other images.
    backup: bool = True
    # Whether the command waits for the services, and rolls back if they fail.
    atomic: bool = False
    # Whether a rollback also restores the data (`--with-data`).
    restore: bool = False
    # The number of the deploy that a rollback returns to, or None for the one before the last.
    to: int | None = None
    # Whether to show notes again that an earlier deploy has shown.
    all_notes: bool = False
    # The options for mounts, hosts and builds, as they were typed.
    choices: Sequence[str] = ()
    # The project that `--rename-from` or `--copy-from` names, whose data this one gets.
    parent: Parent | None = None

    def command(self, *, is_rollback: bool = False) -> Command:
        """Return the command that finishes this deploy if it is interrupted.

        Options that would delete or recreate something a second time are left out.
        """
        flags = {
            "-d": not is_rollback,
            "--rollback": is_rollback,
            f"--to={self.to}": self.to is not None,
            "--with-data": self.restore,
            "--atomic": self.atomic,
            "--no-start": bool(self.idle),
            "--no-deps": not self.with_dependencies,
            "--no-recreate": self.recreate is Recreate.NEVER,
            "--remove-orphans": self.prune,
            "--force-conflicts": self.force,
            "--no-data": not self.with_data,
            "--no-backup": not self.backup,
        }
        pairs = self.renames.items() if isinstance(self.renames, Mapping) else self.renames
        values = {
            "--rename": [f"{old}={new}" for old, new in pairs],
            "--leave-behind": self.consent.leave_behind,
            "--share": self.consent.share,
            "--copy-again": self.consent.copy_again,
        }
        words = [flag for flag, is_given in flags.items() if is_given]
        words += [f"{option}={value}" for option, given in values.items() for value in given]
        words += [self.parent.option] if self.parent else []
        is_whole = not self.services and not self.idle
        return Command("up", (*words, *self.choices, *self.services), has_file=not is_rollback, is_whole=is_whole)
