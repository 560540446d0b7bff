"""The rules for the settings of alerts, and what a silence covers. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime

from kybern.api.syntax import names
from kybern.config.models import Alerts, AlertSilence
from kybern.findings import Finding

MAX_SILENCES = 200
_MAX_COMMENT_LENGTH = 200
_MIN_REPEAT_INTERVAL = 60
_REASON = re.compile(r"[A-Za-z][A-Za-z0-9]{0,63}")
_OBJECT = re.compile(r"[a-z][a-z0-9]{0,63}/[^\s/]{1,253}")


def check_alerts(alerts: Alerts, named: Callable[[str], str]) -> None:
    """Check `alerts`.

    Raises:
        ValueError: naming the field and the rule.
    """
    # The value is not quoted: it may be a URL with a password, by mistake.
    if alerts.secret and names.subdomain(alerts.secret):
        raise ValueError(f"{named('alerts.secret')} must be the name of a Secret in kube-system, which holds the URLs")
    if 0 < alerts.repeat_interval < _MIN_REPEAT_INTERVAL:
        raise ValueError(f"{named('alerts.repeat_interval')} must be 0, or at least {_MIN_REPEAT_INTERVAL} seconds")
    if len(alerts.silences) > MAX_SILENCES:
        raise ValueError(f"{named('alerts.silences')} may have at most {MAX_SILENCES} entries")
    for name, silence in alerts.silences.items():
        if problems := names.label(name):
            raise ValueError(f"{named('alerts.silences')}: {name[:70]!r} is not a name: {problems[0]}")
        if problem := silence_problem(silence):
            raise ValueError(f"{named(f'alerts.silences.{name}')}: {problem}")


def silence_problem(silence: AlertSilence) -> str:
    """What is wrong with a silence; empty when nothing is."""
    if silence.reason and not _REASON.fullmatch(silence.reason):
        return "the reason must be one word, such as NodeLost"
    if silence.namespace and (problems := names.label(silence.namespace)):
        return f"the namespace is not the name of one: {problems[0]}"
    if silence.object and not (_OBJECT.fullmatch(silence.object) and silence.object.isprintable()):
        return "the object must be KIND/NAME with the kind in lower case, such as deployment/web"
    if len(silence.comment) > _MAX_COMMENT_LENGTH or not silence.comment.isprintable():
        return f"the comment must be at most {_MAX_COMMENT_LENGTH} printable characters"
    try:
        if not silence.until or datetime.fromisoformat(silence.until).tzinfo is not None:
            return ""
    except ValueError:
        pass
    return "`until` must be a time with its zone, such as 2030-01-31T18:00:00Z"


def in_force(silence: AlertSilence, now: datetime) -> bool:
    """Whether a valid silence has not ended yet."""
    return not silence.until or now < datetime.fromisoformat(silence.until)


def namespace_of(finding: Finding) -> str:
    """The namespace that a finding is in or about; empty for the cluster's own objects."""
    about = finding.object
    return "" if about is None else about.name if about.kind == "Namespace" else about.namespace


def is_silenced(finding: Finding, alerts: Alerts, now: datetime) -> bool:
    """Whether a silence covers a finding."""
    return any(
        silence.reason.lower() in ("", finding.reason.lower())
        and silence.namespace in ("", namespace_of(finding))
        and silence.object in ("", str(finding.object))
        and in_force(silence, now)
        for silence in alerts.silences.values()
    )
