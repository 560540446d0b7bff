"""Plays one project on both sides, step by step, and compares them after each step."""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import TypeVar

from lab.host.processes import wait_for
from tests.compare.compose.generator import Generated
from tests.compare.compose.player import STEPS, Player
from tests.compare.compose.sides import Side
from tests.compare.compose.verdict import Verdict
from tests.compare.diff import differences

_T = TypeVar("_T")
_POLL_INTERVAL = 1.0
# The pause before each look. A new difference must last, because routes and names follow a container a moment later.
_LOOK_INTERVALS = (0, 2, 5, 15)
_MAX_OUTPUT_LENGTH = 600


class Match:
    """One project on Kybern and on Compose. `patience` is the longest wait for a side's containers, in seconds."""

    def __init__(self, sides: tuple[Side, Side], project: Generated, edited: Generated, patience: float) -> None:
        self.verdict = Verdict()
        # By each step that was compared, the seconds that it took.
        self.steps: dict[str, float] = {}
        self._project = project
        self._patience = patience
        self._ours, self._theirs = (Player(side, project, edited) for side in sides)

    def play(self) -> None:
        """Take the steps until a command fails or a side does not come to rest, and remove the project."""
        for step in STEPS:
            self._take(step)
            if step not in self.steps:
                break
        self._take("remove")

    def _take(self, step: str) -> None:
        began = time.monotonic()
        try:
            problems = self._act(step)
            if step in STEPS and not problems:
                problems = self._wait(step)
                self._compare(step)
        except Exception as error:
            problems = [f"{step}.project.error: {error!r}"]
        self.verdict = self.verdict.after(problems, self._project)
        if step in STEPS and not problems:
            self.steps[step] = round(time.monotonic() - began, 1)

    def _act(self, step: str) -> list[str]:
        """Returns a line if a command fails."""
        self._on_both(lambda player: player.act(step))
        players = (self._ours, self._theirs)
        said = [" ".join(each.output.split())[-_MAX_OUTPUT_LENGTH:] if each.failed else "ok" for each in players]
        return [f"{step}.project.command: {said[0]} != {said[1]}"] if any(each.failed for each in players) else []

    def _wait(self, step: str) -> list[str]:
        """Returns a line if a side does not come to rest."""
        if not wait_for(self._theirs.is_at_rest, self._patience, _POLL_INTERVAL):
            return [f"{step}.project.rest: Compose has not come to rest"]
        if not wait_for(lambda: self._has_followed(step), self._patience, _POLL_INTERVAL):
            return [f"{step}.project.rest: Kybern has not come to rest with the runs of Compose"]
        return []

    def _has_followed(self, step: str) -> bool:
        verdict = self.verdict.after(list(differences(self._ours.runs(), self._theirs.runs(), step)), self._project)
        restless = set() if step == "down" else set(verdict.restless)
        return verdict.unexplained == self.verdict.unexplained and self._ours.is_at_rest(restless)

    def _compare(self, step: str) -> None:
        # A service that runs on only one side shows as that, and not again in each of its clients.
        peers = self._project.services.keys() - (self._ours.serving() ^ self._theirs.serving())
        before = self.verdict
        for pause in _LOOK_INTERVALS:
            time.sleep(pause)
            ours, theirs = self._on_both(lambda player: player.observe(peers))
            self.verdict = before.after(list(differences(ours, theirs, step)), self._project)
            if self.verdict.unexplained == before.unexplained:
                return

    def _on_both(self, action: Callable[[Player], _T]) -> list[_T]:
        with ThreadPoolExecutor() as pool:
            return list(pool.map(action, (self._ours, self._theirs)))
