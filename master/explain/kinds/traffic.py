"""What visitors have got from an Ingress or an HTTPRoute in the last minutes."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from kybern import reasons
from kybern.api.kinds.apps import DAEMON_SETS, DEPLOYMENTS, STATEFUL_SETS
from kybern.api.records.ingress.ingress_annotations import auth_host, in_maintenance
from kybern.api.resources import PODS, SERVICES
from kybern.api.types import Pod, Service
from kybern.api.types.base import Object
from kybern.api.types.ingresses import Ingress
from kybern.explain.model import Diagnosis, State, also
from kybern.findings import Finding, Next
from kybern.formatting import ago, count, kubectl, ref, sentence
from kybern.sites import RECENT, Counts, Sample, Site, total
from kybern.struct import replace
from master.explain.cluster_state import AnyObject, ClusterState
from master.explain.kinds.services import (
    backends_of,
    explain_backend,
    is_taken_down,
    login_service,
    selected_workloads,
    selector_text,
)

# Fewer requests say too little about a site.
MIN_REQUESTS = 20
# Seconds for which requests must have failed, so that the gap of a restart is no finding.
MIN_DURATION = 60
# Seconds that the latest requests are taken from, and that pods get after they have become ready.
_LATELY = 60
# So many good requests without an error among them end an outage.
_MIN_SUCCESSES = 5
# How many of a site's Services are looked at.
_MAX_SERVICES = 10
_WORKLOADS = (DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS)
_ERROR_WORDS = ("error", "exception", "traceback", "fatal", "panic")


def with_requests(world: ClusterState, about: Object, kind: str, verdict: Diagnosis) -> Diagnosis:
    """The verdict on a site, with its counts if it has had requests, and a finding if those fail."""
    samples = world.requests(Site(kind, about.namespace, about.name, about.uid))
    if not samples:
        return verdict
    first = replace(verdict.chain[0], says=f"{verdict.says}; {_in_words(total(s.counts for s in samples))}")
    verdict = replace(verdict, chain=(first, *verdict.chain[1:]))
    # As good requests grow too old to count, an outage that has ended long ago would become the greater share.
    is_current = world.now.timestamp() - samples[-1].at < _LATELY
    is_planned = isinstance(about, Ingress) and in_maintenance(about.metadata.annotations)
    # A fault of its own Service is the cause, and is critical for that reason.
    is_explained = verdict.state is State.BROKEN and any(
        f.object and f.object.kind == "Service" for f in verdict.findings
    )
    if is_planned or is_explained or not is_current or not is_failing(samples):
        return verdict
    return also(verdict, _failure(world, about, kind, samples))


def is_failing(samples: Sequence[Sample]) -> bool:
    """Whether enough requests have got 5xx, for long enough, and the latest ones still do."""
    recovered = max((s.at for s in samples if _has_recovered(s.counts)), default=-math.inf)
    whole, failed = (
        total(s.counts for s in samples),
        [s.at for s in samples if s.at > recovered and _mostly_fail(s.counts)],
    )
    if not failed or whole.requests < MIN_REQUESTS or not _mostly_fail(whole):
        return False
    latest = total(s.counts for s in samples if samples[-1].at - s.at < _LATELY)
    return failed[-1] - failed[0] >= MIN_DURATION and _mostly_fail(latest)


def _has_recovered(counts: Counts) -> bool:
    return counts.successes >= _MIN_SUCCESSES and not counts.server_errors


def _mostly_fail(counts: Counts) -> bool:
    # Half is enough, because a visitor may be redirected to HTTPS before each error.
    return 2 * counts.server_errors >= counts.requests


def _failure(world: ClusterState, about: Object, kind: str, samples: Sequence[Sample]) -> Iterator[Finding]:
    """There is none while a workload lacks ready pods. It is stopped or rolling out, or has a finding itself."""
    pods, faults = [], list[Finding]()
    last_error = max(sample.at for sample in samples if sample.counts.server_errors)
    for service in _services(world, about):
        if service is None or is_taken_down(world, service):
            return
        selected = (
            world.find(PODS, Pod, about.namespace, labels=selector_text(service)) if service.spec.selector else ()
        )
        if ready := [pod for pod in selected if pod.ready and not pod.deleting]:
            pods.append(min(ready, key=_ready_since))
            if last_error < _ready_since(pods[-1]) + _LATELY:
                return
        elif any(not pod.finished for pod in selected) or (
            service.spec.selector and selected_workloads(world, service, *_WORKLOADS)
        ):
            return
        if (verdict := explain_backend(world, service)).state is not State.FINE:
            faults += verdict.findings[:1]
    counts, site = total(sample.counts for sample in samples), ref(about, kind)
    share = f"{counts.server_errors} of {counts.requests} requests"
    cause = f"{share} to {site} in {RECENT // 60} minutes got a server error (5xx)"
    # The fault of a login's Service is only a warning, since it is not known who needs that Service.
    if faults:
        yield Finding(reasons.SITE_FAILING, f"{cause}. {faults[0].cause}", faults[0].next)
        return
    if not pods:
        step = Next("See where its requests go", kubectl(about.namespace, "describe", str(ref(about, kind))))
        yield Finding(reasons.SITE_FAILING, f"{cause}.{_login(about)}", step)
        return
    logs = [(pod, world.log(pod.namespace, pod.name, pod.spec.containers[0].name, previous=False)) for pod in pods]
    pod, lines = max(logs, key=lambda log: any(word in line.lower() for line in log[1] for word in _ERROR_WORDS))
    step = Next("Read what the pod writes", kubectl(pod.namespace, "logs", pod.name))
    cause += f", although its pods are ready{_restart(world, pod)}.{_login(about)}"
    yield Finding(reasons.SITE_FAILING, cause, step, lines=lines)


def _services(world: ClusterState, about: Object) -> Iterator[Service | None]:
    """Those that its requests need. None stands for one that is missing."""
    for name in list(dict.fromkeys(_service_names(about)))[:_MAX_SERVICES]:
        yield world.get(SERVICES, Service, name, about.namespace)
    login = login_service(world, about) if isinstance(about, Ingress) else None
    # A login without any pod has only a warning, which must not take the place of the site's finding.
    if login and login.spec.selector and world.find(PODS, Pod, about.namespace, labels=selector_text(login)):
        yield login


def _login(about: Object) -> str:
    """A sentence for a site whose requests may fail before they reach its pods."""
    host = auth_host(about.metadata.annotations) if isinstance(about, Ingress) else ""
    return (
        host and f" They may not reach the application: the proxy answers 500 itself if the login server {host} fails."
    )


def _service_names(about: Object) -> Iterator[str]:
    """Only those of its own namespace: the finding must not name another's pods."""
    if isinstance(about, Ingress):
        yield from (backend.service.name for backend in backends_of(about) if backend.service is not None)
    elif isinstance(about, AnyObject):
        for rule in about.wanted.get("rules") or ():
            for backend in rule.get("backendRefs") or ():
                if backend.get("namespace", about.namespace) == about.namespace:
                    yield backend.get("name", "")


def _ready_since(pod: Pod) -> float:
    ready = pod.condition("Ready")
    return ready.last_transition_time.timestamp() if ready is not None and ready.last_transition_time else 0.0


def _restart(world: ClusterState, pod: Pod) -> str:
    """A clause about a container that has ended while the requests failed."""
    for status in pod.status.container_statuses:
        ended = status.last_state.terminated
        if ended is not None and ended.finished_at and (world.now - ended.finished_at).total_seconds() < RECENT:
            how = f"{sentence(ended.reason or 'Error', 40)}, exit code {ended.exit_code}"
            return f"; container {status.name} of pod {pod.name} ended {ago(ended.finished_at, world.now)} ago ({how})"
    return ""


def _in_words(counts: Counts) -> str:
    classes = {
        "2xx": counts.successes,
        "3xx": counts.redirects,
        "4xx": counts.client_errors,
        "5xx": counts.server_errors,
    }
    parts = [f"{name}: {number}" for name, number in classes.items() if number]
    parts.append(f"about {counts.seconds / counts.requests * 1000:.0f} ms each")
    return f"{count(counts.requests, 'request')} in {RECENT // 60} minutes ({', '.join(parts)})"
