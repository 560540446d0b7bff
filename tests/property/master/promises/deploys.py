"""Keeps a list of a project's deploys beside the product's, to know where a rollback must land.

Of the product's history it takes only the numbers. What ran before and after each deploy is what the cluster showed
then, so the list also holds for commands that have failed, were killed, or have named only one service.
"""

import re
from dataclasses import dataclass

from tests.property.master.promises.checker import Release, View
from tests.property.master.promises.files import TASKS
from tests.property.master.promises.judge import REFUSED
from tests.property.master.promises.world import DAMAGE, SCHEMA

_KINDS = ("Deployment", "StatefulSet", "CronJob", "Service", "Ingress", "NetworkPolicy")


@dataclass
class Deploy:
    number: int
    is_rollback: bool
    # The number after `--to`, or 0.
    returned_to: int
    # Otherwise it has changed only something for which the promises leave open whether that makes a deploy.
    is_certain: bool
    # By role.
    before: dict[str, Release]
    after: dict[str, Release]
    # How many commands have followed that may have touched the data, and the rows at the start of the first of them.
    successors: int = 0
    last_rows: set[str] | None = None


def _ways_in(view):
    return view.hosts, view.passwords(), {port for port, _ in view.through_ports()}


def _details(view):
    """Without the annotations, and so without the maintenance page."""
    secrets = (each for each in view.all("Secret") if not each["metadata"]["name"].startswith("compose."))
    return {
        (each["kind"], each["metadata"]["name"]): each.get("spec") or each["data"]
        for each in (*view.all(*_KINDS), *secrets)
    }


def _programs(releases):
    return {role: (each.tag, each.code) for role, each in releases.items()}


def _application(releases):
    return {(role, each.tag) for role, each in releases.items() if role in ("web", "migrate")}


class Deploys:
    """The deploys of the project under its present name."""

    def __init__(self, world, judge):
        self._world, self._judge = world, judge
        self._namespace, self._list, self._numbers = "", list[Deploy](), list[int]()
        # The file of the last `up`.
        self._file = None
        # The number and the file of the last deploy, if that was killed.
        self._killed = None

    async def note(self, line, file, outcome, namespace, rows):
        """Record a command. `rows` are those from before it."""
        # After a refused rename, the project goes on under its old name.
        if namespace != self._namespace and outcome.says(REFUSED):
            return
        verb, numbers = line.removeprefix("--profile tools ").split()[0], await self._world.deploys(namespace)
        is_same, self._namespace = namespace == self._namespace, namespace
        self._list = [each for each in self._list if is_same and each.number in numbers]
        added = [number for number in numbers if number not in self._numbers or not is_same]
        before, after = (View(outcome.states[end], namespace) for end in (0, -1))
        self._numbers, is_edit = numbers, verb == "up" and file != self._file and "--rollback" not in line
        self._file = file if is_edit and not outcome.says(REFUSED) else self._file
        # The same file may change sites and ports too, if somebody has changed those by hand.
        is_certain = is_edit and _ways_in(before) != _ways_in(after)
        # A task runs again by being deleted and created, and a command may be killed between those steps.
        gone = set(TASKS) - after.releases().keys() if outcome.was_killed else set()
        is_certain |= {role: each for role, each in before.releases().items() if role not in gone} != after.releases()
        # A command that has failed, or has restored only the data, may leave all objects as they were.
        has_tried = (not outcome.has_succeeded and not outcome.says(REFUSED)) or outcome.says("is restored to")
        is_deploy = verb == "up" and (is_certain or has_tried or _details(before) != _details(after))
        if verb == "up" and not added and _programs(before.releases()) != _programs(after.releases()):
            self._judge.violate("releases", verb, "a release has changed without a deploy in the history")
        if is_deploy or verb in ("run", "down"):
            for each in self._list:
                each.last_rows = each.last_rows if each.successors else rows
                each.successors += 1
        if is_deploy and added:
            to = int(found[1]) if (found := re.search(r"--to (\d+)", line)) else 0
            # The same `up` again finishes one that was killed, and a rollback undoes both.
            is_resumed = self._list and self._killed == (self._list[-1].number, file) and "--rollback" not in line
            ends = self._list[-1].before if is_resumed else before.releases(), after.releases()
            self._killed = (added[-1], file) if outcome.was_killed and "--rollback" not in line else None
            self._list.append(Deploy(added[-1], "--rollback" in line, to, is_certain, *ends))
            self._world.tell(f"    deploy {added[-1]}{'?' * (not is_certain)}: {_programs(after.releases())}")

    def targets(self):
        """What ran before the last deploy that was no rollback, for each one that may be that. None stands for none."""
        found = list[dict[str, Release] | None]()
        back = next((each for each in self._list if each.number == self._list[-1].returned_to), None)
        for each in (each for each in reversed(self._list) if not each.is_rollback):
            # After a rollback that has gone further back, this one does not go forward again.
            found.append(back.after if back and back.number < each.number else each.before)
            if each.is_certain:
                return found
        return [*found, None]

    def choose(self, rng):
        """A deploy to return to, most often the last one from before the present release. None without any."""
        if not (earlier := [each for each in self._list if each.is_certain]):
            return None
        present = _application(earlier[-1].after)
        others = [each for each in earlier if present.isdisjoint(_application(each.after))]
        return others[-1] if others and rng.random() < 0.5 else rng.choice(earlier[:-1] or earlier)

    def is_way_back(self, deploy):
        """Whether a single update of web has followed. No later one can have replaced the backup from before that."""
        last = self._list[-1]
        is_update = _programs(last.after).get("web") != _programs(deploy.after).get("web")
        return deploy.successors == 1 and deploy.last_rows is not None and is_update and not last.is_rollback

    def check_rows(self, operation, outcome, namespace, deploy):
        """The rows are all that the deploy's releases have written, and have no trace of a later release."""
        rows = self._world.rows(namespace)
        if not outcome.has_succeeded or rows is None or deploy.last_rows is None:
            return
        self._judge.done["a rollback to known rows"] += 1
        own = {f"{SCHEMA}{each.tag.partition('-')[0]}" for role, each in deploy.after.items() if role == "migrate"}
        own |= {DAMAGE for each in deploy.after.values() if re.search("-bad|-damages", f"{each.tag} {each.code}")}
        if {row for row in rows - deploy.last_rows - own if not row.startswith("w")}:
            self._judge.violate("rows", operation, "the rows have what a later release has done to them")
        elif deploy.last_rows - rows:
            self._judge.violate("rows", operation, "rows from before the next deploy are gone")
        elif outcome.says("restored") and not re.search(r"\d\d:\d\d", outcome.text):
            self._judge.violate("rows", operation, "nobody was told from when on rows are given up")
