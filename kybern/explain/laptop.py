"""Turns a finding's step for a server into the step for the computer that has the cluster file. Pure.

Daemons and explanations name the command that works on the server, because that works in every cluster. For the
machines that `kybern cluster` manages, the user is shown the first of these that applies:

1. the `kybern cluster` command that does the same;
2. the server's command behind `kybern cluster exec`;
3. the server's command, with a note that it needs a login.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection

from kybern import reasons
from kybern.findings import Finding, Next
from kybern.reasons import FindingReason
from kybern.struct import replace

_LOGIN = "This needs a login"
_PLACEHOLDERS = ("NODE", "MASTER")
_ADD = "kybern cluster add USER@HOST"
_UP = "kybern cluster up"
_RECOVER = "Start the masters, and run `kybern cluster up`. Only if they are lost for good, discard their last writes"
_START = "Start the machine if it is off. This starts daemons that have stopped"
_SEE = "See whether the machine answers and its daemons run"
_NEW_CERTIFICATE = "If the files are damaged, remove the node and add it again. If only the dates are wrong, renew them"
# Each entry has a server's command, the reason that it is limited to, if any, and the step that replaces it.
_COUNTERPARTS: tuple[tuple[str, FindingReason | None, Next], ...] = (
    (r"systemctl start kybern-.*", reasons.NO_QUORUM, Next(_RECOVER, "kybern cluster recover")),
    (r"systemctl start kybern-.*", None, Next(_START, _UP)),
    (r"systemctl status kybern-\w+", None, Next(_SEE, "kybern cluster status")),
    (r"kybern upgrade --here SOURCE", None, Next("Upgrade all machines", "kybern cluster upgrade")),
    (r"kybern install --dns-provider \S+", None, Next("Install it on the masters; no restart is needed", _UP)),
    (r"kybern token create", reasons.NO_NODES, Next("Add a node", _ADD)),
    (r"kybern token create --master", reasons.NO_SPARE_MASTER, Next("Add a third master", f"{_ADD} --masters 3")),
    (r"kybern token create", reasons.CERTIFICATE_UNUSABLE, Next(_NEW_CERTIFICATE, _UP)),
)
_JOURNAL = re.compile(r"journalctl -u (?:kybern-(?P<daemon>store|master|node)|'kybern-\*')(?: -n (?P<lines>\d+))?")
_PLACE = re.compile(r"^On (?:the node|that machine|a master), (\w)")
# These open an editor, ask a question, or need a kubeconfig on the machine.
_NEEDS_LOGIN = re.compile(r"\b(?:sudoedit|systemctl edit|kybern store (?:join|member remove)|KUBECONFIG)\b")
# A quoted word is passed on as it is. Outside of quotes, these characters would act on the user's own computer.
_QUOTED = re.compile(r"'[^']*'")
_SHELL_SYNTAX = re.compile(r"[^\w@%+=:,./ -]")


def for_laptop(finding: Finding, machines: Collection[str]) -> Finding:
    """Return a finding with the step for the user's computer. `machines` are those in the cluster file, if any."""
    step = _step(finding.next, finding.reason, machines) if machines else finding.next
    return finding if step is finding.next else replace(finding, next=step)


def _step(step: Next, reason: FindingReason, machines: Collection[str]) -> Next:
    command, machine = step.command.removeprefix("sudo "), step.machine or ""
    # A machine that has joined by hand is not in the cluster file.
    if machine and machine not in machines and machine not in _PLACEHOLDERS:
        return step
    for pattern, only_for, counterpart in _COUNTERPARTS:
        if only_for in (None, reason) and re.fullmatch(pattern, command):
            return counterpart
    if journal := _JOURNAL.fullmatch(command):
        words = ["kybern cluster logs", machine, journal["daemon"] and f"--of {journal['daemon']}"]
        words.append(f"--tail {journal['lines']}" if journal["lines"] not in (None, "100") else "")
        return Next(_PLACE.sub(lambda start: start[1].upper(), step.text), " ".join(filter(None, words)))
    if not step.is_for_server or step.text.endswith(_LOGIN):
        return step
    if not machine or _NEEDS_LOGIN.search(step.command):
        return replace(step, text=f"{step.text}. {_LOGIN}")
    if _SHELL_SYNTAX.search(_QUOTED.sub("", command)):
        # A machine at which the user is root may have no sudo.
        command = shlex.join(["sh", "-c", command if "'" in command else command.replace("&& sudo ", "&& ")])
    return Next(step.text, f"kybern cluster exec {machine} -- {command}")
