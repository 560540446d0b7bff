"""Turns a controller's or an informer's lasting failures into findings."""

from __future__ import annotations

from itertools import islice

from kybern import reasons
from kybern.api.errors import Reason, StatusError
from kybern.api.reporting import READ_LOG, brief
from kybern.api.resources import Resource
from kybern.findings import Finding, Next, Ref, Severity
from kybern.key import Key
from kybern.problems import problems

RECONCILE_FAILS = reasons.RECONCILE_FAILS
# Seconds of nothing but failures.
_PATIENCE = 20.0
# An informer tries again well within this many seconds.
_RETRY_TTL = 20.0
# Nothing tells when a missed change has been made up for.
_MISSED_TTL = 600.0
_MAX_AFFECTED = 20
# Causes that pass by themselves, or have a finding of their own.
_KNOWN_CAUSES = ("NamespaceTerminating", "StoreFull", "UnexpectedServerResponse")


def is_explained(error: Exception) -> bool:
    """Whether an error is part of normal work, or the effect of something that is reported elsewhere."""
    return isinstance(error, StatusError) and (
        error.reason in (Reason.CONFLICT, Reason.ALREADY_EXISTS, Reason.TOO_MANY_REQUESTS)
        or error.not_synced
        or any(cause.reason in _KNOWN_CAUSES for cause in error.causes)
    )


class ReconcileFailures:
    """One finding for each namespace in which a controller keeps failing. `kind` is that of its keys, if known."""

    def __init__(self, controller: str) -> None:
        self._controller = controller
        self.kind = ""
        self._since: dict[Key, float] = {}
        # By namespace, the last error of each key that has failed for long.
        self._lasting: dict[str, dict[Key, str]] = {}

    def failed(self, key: Key, error: Exception, now: float) -> None:
        """An attempt has failed."""
        if now - self._since.setdefault(key, now) >= _PATIENCE:
            self._lasting.setdefault(key.namespace, {})[key] = brief(error)
            self._report(key.namespace)

    def passed(self, key: Key) -> None:
        """An attempt has worked, or its failure is reported in another way."""
        if self._since.pop(key, None) is not None and self._lasting.get(key.namespace, {}).pop(key, ""):
            self._report(key.namespace)

    def _report(self, namespace: str) -> None:
        about, errors = Ref("Controller", self._controller, namespace), self._lasting[namespace]
        if not errors:
            del self._lasting[namespace]
            problems().resolve(RECONCILE_FAILS, about)
            return
        key, why = next(iter(errors.items()))
        others = f" and {len(errors) - 1} more" if len(errors) > 1 else ""
        cause = f"The {self._controller} keeps failing on {f'{self.kind} {key}'.strip()}{others}: {why}."
        step = READ_LOG
        if "admission webhook" in why or "calling webhook" in why:
            kinds = "validatingwebhookconfigurations,mutatingwebhookconfigurations"
            step = Next("Repair the webhook, or let it admit this write", f"kubectl get {kinds}")
        affected = tuple(Ref(self.kind, k.name, namespace) for k in islice(errors, _MAX_AFFECTED) if self.kind)
        problems().report(Finding(RECONCILE_FAILS, cause, step, about, affected=affected))


def report_stale_cache(resource: Resource, error: Exception) -> None:
    """An informer has failed to list or watch. A server that is down, or does not serve the kind, is not its fault."""
    if is_explained(error) or (isinstance(error, StatusError) and error.code in (401, 404, 410, 503, 504)):
        return
    cause = f"A daemon cannot read the {resource.qualified}, so their changes have no effect: {brief(error)}."
    step = Next("See whether they can be listed", f"kubectl get {resource.qualified} --all-namespaces")
    finding = Finding(reasons.CANNOT_WATCH, cause, step, Ref("Resource", resource.qualified))
    problems().report(finding, after=_PATIENCE, ttl=_RETRY_TTL)


def report_missed_change(resource: Resource, key: Key, error: Exception) -> None:
    """Code that follows a cache has failed on an object."""
    cause = f"A daemon has missed a change of {resource.kind} {key} because of {brief(error)}."
    step = Next("Read the daemons' logs on the machines, and report the error", "sudo journalctl -u 'kybern-*' -n 200")
    about = Ref("Resource", resource.qualified, key.namespace)
    problems().report(Finding(reasons.CHANGE_MISSED, cause, step, about, severity=Severity.WARNING), ttl=_MISSED_TTL)
