"""Makes one finding of all that a failing server of admission webhooks causes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from kybern import reasons
from kybern.api.types.base import decode
from kybern.findings import WEBHOOK, Finding, Ref
from kybern.struct import replace
from master.explain.kinds.admission import failed_webhook
from master.explain.kinds.extensions import WebhookConfiguration
from master.storage.entry import Entry


@dataclass(frozen=True, slots=True)
class Hook:
    """What the health checks keep of a webhook."""

    # The Service that it calls, or the host of its URL.
    server: Ref
    # Such a webhook also refuses the events and statuses in which other causes would be told.
    matches_everything: bool


def hooks_of(entry: Entry) -> dict[str, Hook]:
    """Return the webhooks of a configuration by name."""
    hooks = decode(entry.raw, WebhookConfiguration).webhooks or ()
    return {hook.name: Hook(hook.client_config.server, hook.matches_everything) for hook in hooks}


def folded(found: Sequence[Finding], configurations: Iterable[Mapping[str, Hook]]) -> list[Finding]:
    """Give one identity to the findings about webhooks with the same server, and to those about their effects.

    A tenant's finding about a webhook keeps its namespace, so that the tenant still sees it.
    """
    hooks = {name: hook for configuration in configurations for name, hook in configuration.items()}
    # By server: the finding that stands for it. Only those of a configuration or a master have no namespace.
    causes: dict[Ref, Finding] = {}
    of_everything = None
    for finding in sorted(found, key=lambda finding: str(finding.object)):
        about = finding.object
        if finding.reason == reasons.WEBHOOK_FAILS and about and not about.namespace and about.name in hooks:
            cause = causes.setdefault(hooks[about.name].server, finding)
            of_everything = cause if hooks[about.name].matches_everything else of_everything

    def with_its_cause(finding: Finding) -> Finding:
        if (about := finding.object) is None:
            return finding
        hook = hooks.get(about.name if about.kind == WEBHOOK else failed_webhook(finding.cause))
        cause = causes.get(hook.server if hook is not None else about)
        if finding.reason in reasons.SYMPTOM_OF_STOPPED_CONTROLLERS:
            cause = cause or of_everything
        if cause is None or cause.object is None:
            return finding
        if about.kind == WEBHOOK:
            return replace(finding, object=replace(cause.object, namespace=about.namespace))
        return replace(cause, affected=(about, *finding.affected))

    # The first finding of an identity gives the others its wording.
    return [*causes.values(), *map(with_its_cause, found)] if causes else list(found)
