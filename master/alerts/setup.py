"""Builds the configuration of alerting from the cluster settings and the Secret with the receivers' URLs. Pure."""

from __future__ import annotations

import base64

from kybern import reasons
from kybern.api.types import Secret
from kybern.config.models import Alerts, Cluster
from kybern.findings import Finding, Next, Ref, Severity
from kybern.struct import Frozen

NAMESPACE = "kube-system"
# The one key of the Secret that is not a receiver.
HEARTBEAT = "heartbeat"
# The number is limited because each receiver may have a process running.
MAX_RECEIVERS = 10
_MAX_URL_BYTES = 4096


class Setup(Frozen):
    """The configuration of alerting: the settings, the receivers' URLs and the heartbeat URL.

    The repr omits the URLs, so they are never logged.
    """

    cluster: str
    settings: Alerts
    # URLs by name.
    receivers: dict[str, str]
    heartbeat: str = ""
    # What is wrong with the Secret; its other keys are still used.
    problem: Finding | None = None

    def __repr__(self) -> str:
        return f"Setup({self.settings.secret}, receivers={sorted(self.receivers)})"

    @property
    def secret(self) -> Ref:
        """The reference to the Secret that holds the URLs."""
        return Ref("Secret", self.settings.secret, NAMESPACE)


def setup_of(cluster: Cluster, secret: Secret | None) -> Setup:
    """Build the `Setup` from the settings and their Secret. A missing or invalid Secret is reported in `problem`."""
    name = cluster.alerts.secret
    about = Ref("Secret", name, NAMESPACE)
    if secret is None:
        cause = f"No alerts are sent: there is no Secret {name} in {NAMESPACE}."
        step = Next("Create it", f"kubectl -n {NAMESPACE} create secret generic {name} --from-literal=NAME=URL")
        return Setup(
            cluster.name, cluster.alerts, {}, problem=Finding(reasons.ALERT_SECRET_INVALID, cause, step, about)
        )
    values = {key: base64.b64decode(value) for key, value in sorted(secret.data.items())}
    too_long = [key for key, value in values.items() if len(value) > _MAX_URL_BYTES]
    urls = {key: value.decode(errors="replace").strip() for key, value in values.items() if key not in too_long}
    heartbeat = urls.pop(HEARTBEAT, "")
    receivers = dict(list(urls.items())[:MAX_RECEIVERS])
    if too_long:
        cause = f"The key {too_long[0]} of Secret {name} is ignored: a URL has at most {_MAX_URL_BYTES} bytes."
    elif len(urls) > MAX_RECEIVERS:
        cause = f"Secret {name} has {len(urls)} receivers, and only the first {MAX_RECEIVERS} get alerts."
    elif not receivers:
        cause = f"No alerts are sent: Secret {name} has no receiver."
    else:
        return Setup(cluster.name, cluster.alerts, receivers, heartbeat)
    step = Next("Correct it", f"kubectl -n {NAMESPACE} edit secret {name}")
    severity = Severity.WARNING if receivers else Severity.CRITICAL
    problem = Finding(reasons.ALERT_SECRET_INVALID, cause, step, about, severity=severity)
    return Setup(cluster.name, cluster.alerts, receivers, heartbeat, problem)
