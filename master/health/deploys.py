"""Reports the Compose commands that were cut off. It reads the projects' journals, which tenants can write."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from datetime import datetime

from kybern import reasons
from kybern.api.records.compose import deploys
from kybern.api.records.compose.deploys import Deploy, Journal
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.findings import Finding, Next, Ref, Severity
from kybern.formatting import argument, command_line, printable, sentence
from master.storage.entry import Entry

_MAX_COMMAND_LENGTH = 2000


@dataclass(frozen=True, slots=True)
class Unfinished:
    """What a journal gives to report. A lock expires without any write, so both cases are kept."""

    # When the lock was last renewed, if it has a holder.
    renewed: datetime | None
    while_held: Finding | None
    once_abandoned: Finding | None
    namespace: str

    def is_at_work(self, now: datetime) -> bool:
        """Whether a command is changing the project now."""
        return self.renewed is not None and deploys.is_fresh(self.renewed, now)

    def at(self, now: datetime) -> Finding | None:
        """The finding at this time."""
        return self.while_held if self.is_at_work(now) else self.once_abandoned


def joined(found: Iterable[Finding], journals: Collection[Unfinished], now: datetime) -> list[Finding]:
    """Add the findings of the journals. A deploy makes its Services first, so those may lack pods until its end."""
    at_work = {journal.namespace for journal in journals if journal.is_at_work(now)}

    def is_early(finding: Finding) -> bool:
        about = finding.object
        return finding.reason == reasons.SELECTOR_MATCHES_NONE and about is not None and about.namespace in at_work

    return [*(each for each in found if not is_early(each)), *filter(None, (each.at(now) for each in journals))]


def unfinished(entry: Entry) -> Unfinished | None:
    """None for a ConfigMap that is no journal, and for a journal whose commands have all ended."""
    project = entry.labels.get(LABEL_COMPOSE_PROJECT)
    if not project or entry.name != deploys.name_for(project):
        return None
    journal = Journal.by_server_clock(entry.raw)
    held, abandoned = (
        _finding(deploy, project, entry.namespace) if deploy else None
        for deploy in (journal.unfinished, journal.abandoned().unfinished)
    )
    renewed = journal.holder.renewed if journal.holder else None
    return Unfinished(renewed, held, abandoned, entry.namespace) if held or abandoned else None


def _finding(deploy: Deploy, project: str, namespace: str) -> Finding:
    command, user = deploy.command, printable(sentence(deploy.user, 80))
    cause = f"`{command.verb}` by {user} was cut off, so the Compose project {project} may be half changed."
    is_harmless = {"--volumes", "--with-data"}.isdisjoint(command.arguments)
    text = "Finish it" if is_harmless else "It loses data. If that is still wanted, finish it"
    # A tenant can write the journal, and would get the data of whichever project it names.
    if any(word.startswith(("--copy-from", "--rename-from")) for word in command.arguments):
        text = "It gives this namespace the data of another project. Only if you have typed it yourself, finish it"
    if command.has_file:
        text += " in the project's folder, with the same -f, --profile and --env-file options"
    words = command.words(argument(project), argument(namespace))
    # A part of a command would do something else than the whole.
    fits = len(str(command)) <= _MAX_COMMAND_LENGTH and command.has_known_options
    step = Next(text, command_line(*words)) if fits else Next("Type the same command again")
    about = Ref("ConfigMap", deploys.name_for(project), namespace)
    return Finding(reasons.DEPLOY_CUT_OFF, cause, step, about, severity=Severity.WARNING)
