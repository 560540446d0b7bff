"""What a history needs of a cluster. `simulation.py` provides it on virtual time, and tests/lab/promises on a lab."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Protocol

from kybern.client.objects import ObjectsClient
from tests.property.master.promises.checker import View
from tests.property.master.promises.files import File, Names

# A row is a file in the database's volume. A release that crashes leaves this file among them.
DAMAGE = "damaged"
# A migration leaves a file there whose name is this prefix and the number of its release.
SCHEMA = "schema-"
# The command for `exec` with which a container of web tells its release.
ASK_RELEASE = """sh -c 'echo "release $RELEASE with code $(cat /app/main.py)"'"""
# The documents of a cluster at one moment.
State = Collection[dict[str, Any]]


@dataclass
class Outcome:
    """What a command has printed and done."""

    text: str
    # From before the command until all has settled. The simulation has every state, and a lab the first and the last.
    states: Sequence[State]
    has_succeeded: bool = True
    was_killed: bool = False
    # By host, why real requests have failed meanwhile.
    failures: Mapping[str, set[str]] = field(default_factory=dict)
    exit_code: int = 0
    # The role and the exit code of each run that a task has had meanwhile.
    runs: Sequence[tuple[str, int]] = ()

    def says(self, *words):
        return any(word in self.text for word in words)


class World(Protocol):
    """Each method that returns an outcome does so once the cluster has settled."""

    names: Names
    # For exports.
    folder: Path
    # For edits by hand.
    api: ObjectsClient
    # The seconds after which a release that is not healthy will not become so.
    wait_timeout: int

    def tell(self, text: str) -> None:
        """Add a line to the history's story."""

    def view(self, namespace: str) -> View:
        """A namespace as it was when the cluster last settled."""

    async def settle(self) -> Outcome:
        """Wait for the effects of edits by hand."""

    async def compose(self, project: str, line: str, file: File, variables: Mapping[str, str], kill_at: int) -> Outcome:
        """Type a verb of `kybern compose` in a checkout with this file. Unless `kill_at` is 0, kill it that far in.

        As in a script, a verb after `&&` follows at once if the first has succeeded.
        """

    async def deploys(self, project: str) -> list[int]:
        """The numbers that `kybern compose history` lists."""

    async def back_up_project(self, namespace: str) -> None:
        """Back up a namespace's objects and rows."""

    async def backups(self, namespace: str) -> list[str]:
        """The ids of the backups of the rows."""

    async def restore_project(self, namespace: str) -> Outcome:
        """Restore a namespace from the last `back_up_project`."""

    async def namespace_command(self, line: str) -> Outcome:
        """Type a verb of `kybern namespace`."""

    def rows(self, namespace: str) -> set[str] | None:
        """The files in the volume of a namespace's database, if that runs."""

    def files(self, namespace: str, claim: str) -> set[str]:
        """The files in a claim, of which one that does not exist has none."""

    async def disagreements(self, namespace: str) -> list[str]:
        """Put the checker's questions with real packets, and return the answers that it would not have given."""
