"""The steps that an application goes through while its client writes."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from tests.applications.catalog import Application
from tests.applications.clients import RequestError, Writer
from tests.applications.images import NEW, OLD
from tests.applications.sites import CommandError, DockerHost, Site
from tests.applications.verdict import Outcome, Span, judge
from tests.waiting import eventually

_RECOVERY_TIMEOUT = 180
# An application has recovered from a step once it has acknowledged so many writes in a row.
_MIN_WRITES = 20


class Story:
    """An application that runs at `home` at first. Each step can be called by itself, and returns its outcome."""

    def __init__(self, application: Application, home: DockerHost) -> None:
        self.application = application
        self.home = home
        self.site: Site = home
        self.writer = Writer(application.client, home.address)
        self._tag = OLD
        self._spans: dict[str, Span] = {}
        # The writes that earlier steps have lost or given up, so that each loss counts once.
        self._gone: set[int] = set()

    def steps(self, target: Site) -> list[Callable[[], Outcome]]:
        """The whole story. With `home` as the target it is the oracle's, in which a move is a stop and a start."""
        steps: list[Callable[[], Outcome]] = [partial(self.move_in, target), self.update]
        steps += [self.back_up, self.restore, self.reboot]
        if fail_over := self.application.fail_over:
            steps += [partial(self.step, name, partial(fail_over, target)) for name in ("fail over", "fail back")]
        return [*steps, self.move_out]

    @contextlib.contextmanager
    def running(self) -> Iterator[Story]:
        """Install the application at home, and write to it until the block ends."""
        terminal = self.home.terminal
        shutil.copytree(Path(__file__).parent / "projects" / self.application.name, terminal.folder, dirs_exist_ok=True)
        # Kybern asks git which folders hold data, and must not find the repository around the lab.
        terminal("sh", "-ec", f"git init --quiet; git add .\n{self.application.prepare}")

        def set_up() -> bool:
            self.application.client.set_up(self.home.address)
            return True

        with contextlib.ExitStack() as stack:
            try:
                self._up(self.home)
                eventually(set_up, "it is installed", timeout=_RECOVERY_TIMEOUT, interval=1, retry_on=(RequestError,))
                stack.enter_context(self.writer.running())
                self._wait_for_writes()
            except (CommandError, AssertionError):
                self.home.describe()
                raise
            yield self

    def move_in(self, target: Site) -> Outcome:
        def action() -> None:
            self.home.compose("stop")
            self._up(target, None if target is self.home else target.preview)

        return self.step("move in", action)

    def update(self) -> Outcome:
        def action() -> None:
            self._tag = NEW
            self._up(self.site)
            for service in self.application.services:
                tag = self.site.compose("exec", "-T", service, "printenv", "IMAGE_TAG").strip()
                assert tag == NEW, f"{service} still runs the old image"

        return self.step("update", action)

    def back_up(self) -> Outcome:
        return self.step("back up", self.site.back_up)

    def restore(self) -> Outcome:
        return self.step("restore", self.site.restore, back_to="back up")

    def reboot(self) -> Outcome:
        return self.step("reboot", self.site.reboot)

    def move_out(self) -> Outcome:
        def action() -> None:
            output = self.site.move_out(self.home)
            self._up(self.home, lambda: output)

        return self.step("move out", action)

    def step(self, name: str, action: Callable[[], object], *, back_to: str = "") -> Outcome:
        """Act, wait for the application, and count. `back_to` names the step whose backup the action restores."""
        first = self.writer.current
        try:
            action()
            self._spans[name] = Span(first, self.writer.current)
            self._wait_for_writes()
            # Before the read, which may miss a later write.
            acknowledged = set(self.writer.acknowledged) - self._gone
            stored = self._read()
        except (CommandError, AssertionError) as error:
            outcome = Outcome(name, error=str(error))
        else:
            outcome = judge(name, self._spans[name], acknowledged, stored, self._spans[back_to] if back_to else None)
            self._gone |= acknowledged - stored
        print(f"# {outcome}\n", file=self.home.terminal.transcript, flush=True)
        if outcome.problems:
            self.site.describe()
        return outcome

    def _up(self, site: Site, advice: Callable[[], str] | None = None) -> None:
        for image in self.application.services.values():
            site.load(image, self._tag)
        (site.terminal.folder / ".env").write_text(f"TAG={self._tag}\n")
        follow = self.application.follow_advice
        options = follow(advice(), site.terminal.folder) if follow and advice else []
        self.site, self.writer.address = site, site.address
        site.compose("up", "--detach", "--wait", *options)

    def _wait_for_writes(self) -> None:
        writer, start = self.writer, self.writer.current
        eventually(
            lambda: writer.current > max(start, writer.last_failed) + _MIN_WRITES,
            lambda: f"it acknowledges {_MIN_WRITES} writes in a row; the last error was {writer.last_error}",
            timeout=_RECOVERY_TIMEOUT,
        )

    def _read(self) -> set[int]:
        read = partial(self.application.client.read, self.site.address)
        return eventually(read, "it lists its writes", timeout=_RECOVERY_TIMEOUT, interval=1, retry_on=(RequestError,))
