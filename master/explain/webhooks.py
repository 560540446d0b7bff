"""The findings about webhooks. A master whose calls fail and an explainer that sees why give them the same identity."""

from __future__ import annotations

from kybern import reasons
from kybern.findings import WEBHOOK, Finding, Next, Ref, Severity
from kybern.formatting import kubectl

SKIPPED = reasons.ADMISSION_SKIPPED
FAILS = reasons.WEBHOOK_FAILS
CONVERSION_FAILS = reasons.CONVERSION_FAILS


def skipped(owner: Ref, what: str, why: str) -> Finding:
    """`what` is a webhook or policy with the failurePolicy Ignore, and `owner` the object that configures it."""
    step = Next("Repair it, or delete it if it is not needed", kubectl("", "describe", str(owner)))
    return Finding(SKIPPED, f"{what} fails, so writes pass without it: {why}.", step, owner, severity=Severity.WARNING)


def refusing(owner: Ref, name: str, why: str) -> Finding:
    """It is about the webhook, like those of workloads that get no pods because of it, so that they become one."""
    cause = f"The admission webhook {name} fails, so the writes that it matches are refused: {why}."
    text = "Repair its server or its caBundle, or delete its configuration"
    return Finding(FAILS, cause, Next(text, kubectl("", "describe", str(owner))), Ref(WEBHOOK, name), affected=(owner,))


def not_converting(definition: Ref, why: str) -> Finding:
    """A conversion webhook has no name, and goes by that of its definition."""
    cause = (
        f"The conversion webhook of {definition.name} fails, so objects that need it cannot be read, written "
        f"or deleted: {why}."
    )
    line = kubectl("", "get", str(definition), "-o", "jsonpath={.spec.conversion}")
    step = Next("Repair its server or its caBundle", line)
    return Finding(CONVERSION_FAILS, cause, step, Ref(WEBHOOK, definition.name), affected=(definition,))
