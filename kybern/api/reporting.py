"""Small aids for code that reports to `kybern.problems`."""

from __future__ import annotations

from kybern import reasons
from kybern.api.errors import StatusError
from kybern.findings import Finding, Next, Ref
from kybern.problems import problems

READ_LOG = Next("Read the log of the master that reports it", "sudo journalctl -u kybern-master -n 200")
_MAX_LENGTH = 300
# Seconds for which something that has crashed must run for its finding to end.
_RECOVERY = 30.0


def brief(error: BaseException | str) -> str:
    """An error for a finding's cause: one short line. Of an unexpected one only the type, as it may quote data."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    if not isinstance(error, str | StatusError | OSError):
        return f"an internal error ({type(error).__name__})"
    return " ".join((str(error) or "no answer in time").split())[:_MAX_LENGTH].rstrip(".")


def report_crash(name: str, error: Exception, pause: float) -> None:
    """The scheduler or a controller has crashed again, and restarts after `pause` seconds."""
    cause = f"The {name} keeps crashing, so its work is not done: {brief(error)}."
    problems().report(
        Finding(reasons.CONTROLLER_CRASHING, cause, READ_LOG, Ref("Controller", name)), ttl=pause + _RECOVERY
    )
