"""The actions, each with its command line and the right that it takes to start. Pure.

The commands run on a master, so no field may name a file or become an option.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated, Literal

import msgspec

from kybern.api import errors, resources
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS
from kybern.struct import Frozen
from master.admission.plugins.cluster_settings import SETTINGS
from master.interface import Target
from master.rest.volume_trash import TRASH

_Name = Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9][A-Za-z0-9._-]{0,252}\Z")]
_NameOrEmpty = Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9-]{0,64}\Z")]
_ObjectOrEmpty = Annotated[str, msgspec.Meta(pattern=r"\A([a-z0-9]{1,64}/[A-Za-z0-9.:_-]{1,253})?\Z")]
_SETTINGS = Target(SETTINGS)
# A rollback compares texts that a tenant can write, and that takes quadratic time.
MAX_CPU_SECONDS = 120


@dataclass(frozen=True)
class Command:
    """The arguments of `kybern`, and the right without which no process is started."""

    words: tuple[str, ...]
    verb: str
    target: Target
    # None for commands that only wait, or copy an administrator's data.
    cpu_seconds: int | None = None


class _Action(Frozen, tag_field="action", forbid_unknown_fields=True):
    pass


class _RollBack(_Action, tag="rollback"):
    namespace: _Name
    project: _Name
    to: Annotated[int, msgspec.Meta(ge=1)] | None = None

    def command(self) -> Command:
        # As a word of its own, a project that is called `run` would be taken for that verb.
        where = (f"--project-name={self.project}", f"--namespace={self.namespace}")
        to = () if self.to is None else ("--to", str(self.to))
        # Without --no-data, an apply looks for data in the Docker of the computer on which it runs.
        words = ("compose", *where, "up", "--rollback", *to, "--wait", "--no-data")
        return Command(words, "patch", Target(resources.SECRETS, self.namespace), MAX_CPU_SECONDS)


class _BackUp(_Action, tag="backup"):
    namespace: _Name
    claim: _Name

    def command(self) -> Command:
        words = ("backup", "volume", "run", self.claim, "-n", self.namespace)
        return Command(words, "patch", Target(PERSISTENT_VOLUME_CLAIMS, self.namespace, self.claim))


class _Restore(_Action, tag="restore"):
    namespace: _Name
    claim: _Name
    backup: _Name
    overwrite: bool = False

    def command(self) -> Command:
        words = ("backup", "volume", "restore", self.claim, "--backup", self.backup, "-n", self.namespace)
        target = Target(PERSISTENT_VOLUME_CLAIMS, self.namespace, self.claim)
        return Command((*words, "--overwrite") if self.overwrite else words, "patch", target)


class _Undelete(_Action, tag="undelete"):
    namespace: _Name
    claim: _Name
    entry: _Name
    overwrite: bool = False

    def command(self) -> Command:
        words = ("volume", "import", self.claim, "--from-trash", self.entry, "-n", self.namespace)
        return Command((*words, "--overwrite") if self.overwrite else words, "get", Target(TRASH))


class _Silence(_Action, tag="silence"):
    reason: _Name
    duration: Literal["2h", "1d", "7d", "forever"]
    namespace: _NameOrEmpty = ""
    object: _ObjectOrEmpty = ""

    def command(self) -> Command:
        scope = filter(None, (self.object, self.namespace and f"--namespace={self.namespace}"))
        words = ("alert", "silence", *scope, "--reason", self.reason, "--for", self.duration)
        return Command(words, "update", _SETTINGS)


class _Unsilence(_Action, tag="unsilence"):
    id: _Name

    def command(self) -> Command:
        return Command(("alert", "unsilence", self.id), "update", _SETTINGS)


class Drain(_Action, tag="drain"):
    """The one action that starts no process (`draining.py`)."""

    node: _Name


_AnyAction = _RollBack | _BackUp | _Restore | _Undelete | _Silence | _Unsilence | Drain


def command_of(body: bytes) -> Command | Drain:
    """The command for the JSON body of a request.

    Raises:
        StatusError: 400 naming the field and the rule.
    """
    try:
        action: _AnyAction = msgspec.json.decode(body, type=_AnyAction)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise errors.bad_request(f"the action is not valid: {str(error)[:300]}") from error
    return action if isinstance(action, Drain) else action.command()
