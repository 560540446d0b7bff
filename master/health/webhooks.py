"""Makes one finding of all that a failing server of admission webhooks causes. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from kybern import reasons
from kybern.api.types.base import decode
from kybern.findings import WEBHOOK, Finding, Ref
from kybern.struct import replace
from master.explain.kinds.admission import failed_webhook
from master.explain.kinds.extensions import WebhookConfiguration
from master.storage.entry import Entry


def servers(entry: Entry) -> dict[str, str]:
    """Return the server of each webhook in a configuration, by the webhook's name."""
    return {hook.name: hook.client_config.server for hook in decode(entry.raw, WebhookConfiguration).webhooks or ()}


def folded(found: Sequence[Finding], configurations: Iterable[Mapping[str, str]]) -> list[Finding]:
    """Give one identity to the findings about webhooks with the same server, and to those that quote their failure.

    Each finding keeps its namespace, so that a tenant still sees theirs.
    """
    server_of = {name: server for configuration in configurations for name, server in configuration.items()}
    failing = [(f.object, f) for f in found if f.reason == reasons.WEBHOOK_FAILS and f.object is not None]
    # One without a namespace comes from the configuration or a master, so it lasts and names no tenant's object.
    speakers: dict[str, tuple[str, Finding]] = {}
    for about, finding in sorted(failing, key=lambda pair: (pair[0].namespace, pair[0].name)):
        if about.name in server_of:
            speakers.setdefault(server_of[about.name], (about.name, finding))

    def with_its_cause(finding: Finding) -> Finding:
        about = finding.object
        name = about.name if about is not None and about.kind == WEBHOOK else failed_webhook(finding.cause)
        if about is None or (speaker := speakers.get(server_of.get(name, ""))) is None:
            return finding
        if finding.reason == reasons.WEBHOOK_FAILS:
            return replace(finding, object=Ref(WEBHOOK, speaker[0], about.namespace))
        # A tenant's finding must not become the cluster's, nor hide one of the cluster.
        is_own = about.namespace or speaker[1].object != Ref(WEBHOOK, speaker[0])
        return finding if is_own else replace(speaker[1], affected=(about, *finding.affected))

    # The first finding of an identity gives the others its wording.
    return [*(finding for _, finding in speakers.values()), *map(with_its_cause, found)] if speakers else list(found)
