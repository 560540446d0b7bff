"""Computes the findings of the whole cluster when somebody asks. It reads the watch cache and writes nothing."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
from collections.abc import Awaitable, Callable, Container, Sequence
from functools import partial
from pathlib import Path
from typing import Generic, TypeVar

import msgspec

from kybern import reasons
from kybern.api import offload, resources
from kybern.api.errors import StatusError
from kybern.api.helpers.cloud import MASTER_NODES
from kybern.api.kinds.admissionregistration import MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS
from kybern.api.kinds.core.volumes import PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES
from kybern.api.records.backups import backup_state, recovery
from kybern.api.records.users.credentials import USERS_NAMESPACE
from kybern.api.types import ConfigMap, Object, decode
from kybern.bootstrap import managed
from kybern.clock import Clock
from kybern.config import settings
from kybern.config.models import Cluster
from kybern.explain import calendar, control_plane
from kybern.explain.control_plane import ControlPlane
from kybern.explain.laptop import for_laptop
from kybern.explain.model import Explanation
from kybern.findings import CLUSTER, Finding, HealthReport, Next, Ref, Severity, across_namespaces, merged, not_checked
from kybern.sites import Sample, Site
from kybern.struct import replace
from master import control_plane_status
from master.apiserver.server import ApiServer
from master.explain.cluster_state import AnyObject
from master.explain.dispatch import concerns, with_reported
from master.explain.kinds import backups
from master.health import deploys, masters, nodes, restores, volumes, webhooks
from master.health.agents import Agents, Answers
from master.health.digest import Digest
from master.health.drains import DrainCheck
from master.health.nodes import NodeFacts
from master.health.objects import ObjectChecks, Outcome
from master.health.visibility import visible
from master.interface import User

log = logging.getLogger(__name__)

T = TypeVar("T")

# The checks run at most once in this many seconds, however many callers there are.
_MAX_AGE = 3.0
# Seconds between two queries for a node's settings: while they differ from the master's, and otherwise. Any change of
# a Node, as when its agent restarts, causes a new query.
_DIFFERING_INTERVAL = 10.0
_SETTINGS_INTERVAL = 600.0
# Kinds whose faults show only in the objects that need them.
_KNOWN_BY_USE = frozenset({"Secret", "ConfigMap", "ResourceQuota"})
_SERVED_BY_NODES = frozenset({"Ingress", "Gateway"})


class _CachedValue(Generic[T]):
    """A cache for the result of an async function.

    The result lasts a few seconds, and only one caller at a time recomputes it.
    """

    def __init__(self, compute: Callable[[], Awaitable[T]], clock: Clock) -> None:
        self._compute = compute
        self._clock = clock
        self._lock = asyncio.Lock()
        self._at = -math.inf
        self._value: T | None = None

    async def get(self, *, allow_stale: bool = False) -> T:
        """Return the cached value, and recompute it if it is too old.

        With `allow_stale`, return the previous value instead of waiting for another caller's computation.
        """
        if allow_stale and self._lock.locked() and self._value is not None:
            return self._value
        async with self._lock:
            if self._value is None or self._clock.monotonic() - self._at > _MAX_AGE:
                self._value = await self._compute()
                self._at = self._clock.monotonic()
            return self._value


class HealthMonitor:
    """Runs all health checks of the cluster on demand, and serves their findings.

    `gather` queries the masters and the store. No node is queried until `agents` is set. `folder` has the master's
    files, which say whether the findings' steps are for a computer with a cluster file.
    """

    def __init__(
        self, server: ApiServer, gather: Callable[[], Awaitable[ControlPlane]], folder: Path | None = None
    ) -> None:
        self._server = server
        self._folder = folder
        clock = self._clock = server.clock
        self.agents: Agents | None = None
        self._plane = _CachedValue(gather, clock)
        self._managed = _CachedValue(self._read_managed, clock)
        self._findings = _CachedValue(self._check, clock)
        self._nodes = Digest(lambda entry: nodes.facts_of(entry.raw, clock.now()))
        self._claims = Digest(lambda entry: decode(entry.raw, AnyObject))
        self._volumes = Digest(lambda entry: decode(entry.raw, AnyObject))
        self._replicated = Digest(volumes.replicated)
        self._local = Digest(volumes.local)
        self._journals = Digest(deploys.unfinished)
        self._webhooks = {kind: Digest(webhooks.hooks_of) for kind in (MUTATING_WEBHOOKS, VALIDATING_WEBHOOKS)}
        self._backups = _CachedValue(self._backup_findings, clock)
        self._reading = asyncio.Lock()
        self._objects = ObjectChecks(server.cacher, server.registry, clock, self.requests)
        self._drains = DrainCheck(server.cacher)
        self._differences: Answers[tuple[str, int, bytes], list[str]] = Answers(
            clock, lambda names: _SETTINGS_INTERVAL if names == [] else _DIFFERING_INTERVAL
        )
        # The latest result of the object checks from a cache that was in sync with the store.
        self._outcome = Outcome()

    async def findings(self) -> list[Finding]:
        """Return all findings of the cluster, one for each cause, the most severe first. This method never raises.

        Without the store, the findings about objects are the last known ones.
        """
        return across_namespaces(await self._findings.get())

    async def report(self, user: User) -> HealthReport:
        """The findings that a user may see.

        Raises:
            StatusError: 503 when this master cannot tell what the user may see.
        """
        report = await visible(await self._findings.get(), user, self._server.authorizer, self._server.registry)
        # Merging comes after filtering, so that a tenant gets the wording for their own namespace.
        return replace(report, findings=tuple(across_namespaces(report.findings)))

    async def completed(self, explanation: Explanation, user: User) -> Explanation:
        """Add to an explanation the findings of masters and nodes about its object that the user may see."""
        whole, machines = await self._with_reported(explanation, user), await self._managed.get(allow_stale=True)
        others = tuple(for_laptop(finding, machines) for finding in whole.others)
        return replace(whole, finding=whole.finding and for_laptop(whole.finding, machines), others=others)

    async def _with_reported(self, explanation: Explanation, user: User) -> Explanation:
        try:
            reported = await self._daemon_findings(await self._plane.get(allow_stale=True))
            if explanation.object.kind == "PersistentVolumeClaim":
                reported += await self._backups.get(allow_stale=True)
            if explanation.object.kind == "ServiceAccount":
                reported += self._expiring_users()
            if explanation.object.kind in _KNOWN_BY_USE:
                reported += [f for f in await self._findings.get(allow_stale=True) if f.object == explanation.object]
            # Only the nodes tell of their firewalls, and a tenant's explanation was made without them.
            if explanation.object.kind in _SERVED_BY_NODES and explanation.unseen:
                closed = (reasons.INGRESS_PORT_CLOSED, explanation.object)
                reported += [f for f in await self._findings.get(allow_stale=True) if f.key == closed]
        except Exception:
            log.exception("cannot collect the daemons' findings")
            reported = [_check_failed(explanation.object)]
        about = explanation.object
        if explanation.finding is not None:
            first, *others = self._corrected_for_restore([explanation.finding, *explanation.others])
            explanation = replace(explanation, finding=first, others=tuple(others))
        # A fault of a node that the user may not see still concerns their object; a mere warning does not.
        own = [
            replace(f, affected=(about,) if f.severity is not Severity.WARNING or about in f.affected else ())
            for f in merged(reported)
            if concerns(f, explanation)
        ]
        if not own:
            return explanation
        report = await visible(own, user, self._server.authorizer, self._server.registry)
        return with_reported(explanation, [replace(finding, affected=()) for finding in report.findings])

    async def output(self, finding: Finding) -> tuple[str, ...]:
        """Fetch the last log lines of the container that a finding is about, or return the finding's own lines."""
        pod = self._objects.samples.get(finding.key)
        with contextlib.suppress(StatusError):
            if finding.reason == reasons.SITE_FAILING and finding.object is not None and self.agents is not None:
                return tuple(await self.agents.site_output(finding.object))
            if pod is not None and self.agents is not None:
                return tuple(await self.agents.output(pod.namespace, pod.name)) or finding.lines
        return finding.lines

    def requests(self, site: Site) -> Sequence[Sample]:
        """Return what the proxies have counted for a site in the last minutes. Any thread may call this."""
        return self._server.scraper.sites.recent(site, self._clock.now().timestamp())

    @property
    def settings(self) -> Cluster:
        """The settings in force on this master."""
        return self._server.settings.current

    async def plane(self) -> ControlPlane:
        """Return the state of the masters and of the store's members, which is at most a few seconds old."""
        return await self._plane.get()

    async def control_plane(self) -> bytes:
        """Return the JSON for `/kybern/v1/control-plane`: a summary of each component of the control plane."""
        components = control_plane_status.components(
            await self._plane.get(), self._clock.now(), await self._managed.get()
        )
        return msgspec.json.encode({"components": components})

    async def _check(self) -> list[Finding]:
        """Run all health checks once, and fold symptoms into their causes. A failed check becomes a finding."""
        # The two checks run concurrently, because both wait for other hosts.
        plane, objects = await asyncio.gather(self._plane.get(), self._check_objects(), return_exceptions=True)
        failures = [failure for failure in (plane, objects) if isinstance(failure, BaseException)]
        found = list(self._outcome.findings)
        try:
            if not isinstance(plane, BaseException):
                found += map(self._attributed_to_workload, await self._daemon_findings(plane))
                found += self._version_skew(plane)
            hosts = plane.hosts if not isinstance(plane, BaseException) else {}
            found = webhooks.folded(found, (each for kind in self._webhooks.values() for each in kind.kept.values()))
            found = nodes.folded(
                self._corrected_for_restore(found), list(self._nodes.kept.values()), self._outcome.stranded, hosts
            )
        except Exception as error:
            failures.append(error)
        for failure in failures:
            log.error("a health check has failed", exc_info=failure)
        machines = await self._managed.get(allow_stale=True)
        found = merged([*found, _check_failed(CLUSTER)]) if failures else found
        return [for_laptop(finding, machines) for finding in found]

    async def _read_managed(self) -> frozenset[str]:
        return frozenset() if self._folder is None else await asyncio.to_thread(managed.machines, self._folder)

    def _corrected_for_restore(self, findings: Sequence[Finding]) -> list[Finding]:
        """Replace the findings about missing pushed images if a restored cluster is still getting its images back."""
        entry = self._server.lookup.cached(resources.CONFIG_MAPS, recovery.NAMESPACE, recovery.RECOVERY)
        record = recovery.recovery_of(decode(entry.raw, ConfigMap).data) if entry is not None else None
        now = self._clock.now()
        return [restores.corrected(finding, record, now) for finding in findings]

    async def _daemon_findings(self, plane: ControlPlane) -> list[Finding]:
        """Return the findings from the daemons' own reports: on the control plane, nodes and replicated volumes."""
        now = self._clock.now()
        facts = await self._node_facts()
        of_volumes = volumes.findings(self._replicated.kept.values(), {node.name for node in facts if node.ready})
        of_nodes = list(nodes.findings(facts, now))
        entry = self._server.lookup.cached(resources.CONFIG_MAPS, MASTER_NODES.namespace, MASTER_NODES.name)
        master_nodes = decode(entry.raw, ConfigMap).data if entry is not None and self.settings.cloud_provider else {}
        of_plane = (
            masters.with_cloud_report(finding, plane.hosts, master_nodes, facts)
            for finding in control_plane.findings(plane, now)
        )
        return [*of_plane, *of_nodes, *of_volumes]

    async def _node_facts(self) -> list[NodeFacts]:
        """Refresh the summaries of nodes and replicated volumes from the watch cache, and return those of the nodes."""
        async with self._reading:
            if self._server.cacher.ready:
                await self._nodes.refresh(self._server.cacher.of(resources.NODES).entries)
                await self._replicated.refresh(self._server.cacher.of(PERSISTENT_VOLUMES).entries)
            return list(self._nodes.kept.values())

    def _attributed_to_workload(self, finding: Finding) -> Finding:
        """Attribute a finding about a pod to the pod's workload. Other findings are returned unchanged."""
        if finding.object is None or finding.object.kind != "Pod":
            return finding
        return replace(finding, object=self._objects.workload_of(finding.object))

    async def _check_objects(self) -> None:
        """Check the API objects, the nodes' settings, backups, deploys and drains. The result is in `_outcome`."""
        if not self._server.ready():
            # In a cache that has stopped, everything would look overdue. The control plane's findings say why.
            return
        facts = await self._node_facts()
        down = {node.name for node in facts if not node.ready}
        ready_since = {node.name: node.ready_since for node in facts if node.ready_since is not None}
        outcome, differing = await asyncio.gather(
            self._objects.check(down, ready_since, self.agents), self._check_node_settings(facts)
        )
        outcome.findings += [*differing, *await self._backups.get(), *self._expiring_users()]
        await self._journals.refresh(self._server.cacher.of(resources.CONFIG_MAPS).entries)
        outcome.findings = deploys.joined(outcome.findings, self._journals.kept.values(), self._clock.now())
        outcome.findings += await self._drains.findings([node.name for node in facts if node.cordoned and node.ready])
        outcome.findings += await self._lost_volumes({node.name for node in facts})
        for kind, digest in self._webhooks.items():
            await digest.refresh(self._server.cacher.of(kind).entries)
        self._outcome = outcome

    async def _lost_volumes(self, node_names: Container[str]) -> list[Finding]:
        """Return a finding for each claim without a backup whose node was deleted, even if no pod needs it now."""
        await self._local.refresh(self._server.cacher.of(PERSISTENT_VOLUMES).entries)
        found = []
        for node, about in (place for place in self._local.kept.values() if place[0] not in node_names):
            entry = self._server.lookup.cached(PERSISTENT_VOLUME_CLAIMS, about.namespace, about.name)
            if entry is not None and (finding := backups.lost_without_backup(decode(entry.raw, AnyObject), node)):
                found.append(finding)
        return found

    def _expiring_users(self) -> list[Finding]:
        """Return a warning for each user whose kubeconfig is about to expire."""
        now, entries = self._clock.now(), self._server.lookup.all(resources.SERVICE_ACCOUNTS, USERS_NAMESPACE)
        deadlines = calendar.of_users((decode(entry.raw, Object) for entry in entries), self._server.revocations(), now)
        return [deadline.warning(now) for deadline in deadlines if deadline.is_near(now)]

    def _version_skew(self, plane: ControlPlane) -> list[Finding]:
        """Return a finding if masters, store members and nodes run different versions of Kybern."""
        of_nodes = (node.version for node in self._nodes.kept.values() if not node.lost)
        # Only Kybern's store has a version of its own.
        of_members = (status.version for status in plane.answering.values())
        return control_plane.version_skew([*(report.version for report in plane.reports), *of_members, *of_nodes])

    async def _check_node_settings(self, facts: Sequence[NodeFacts]) -> list[Finding]:
        """Query the agents' settings, and return a finding for each node whose settings differ from this master's."""
        if (agents := self.agents) is None:
            return []
        own = msgspec.json.encode(self._server.settings.current)

        async def differences(question: tuple[str, int, bytes]) -> list[str]:
            """Return the settings in which a node's agent differs from the cluster."""
            return settings.differences(msgspec.json.decode(own), await agents.settings(question[0]))

        await self._differences.refresh(
            [(n.name, n.revision, own) for n in facts if n.ready and n.version], differences
        )
        known = self._differences.known.items()
        return [f for (name, _, _), names in known for f in control_plane.settings_differ(Ref("Node", name), names)]

    async def _backup_findings(self) -> list[Finding]:
        """Return the findings about volume backups and their destination, from the watch cache."""
        server, configured = self._server, self._server.settings.current.volume_backup
        if not configured.destination or not server.ready():
            return []
        async with self._reading:
            await self._claims.refresh(server.cacher.of(PERSISTENT_VOLUME_CLAIMS).entries)
            await self._volumes.refresh(server.cacher.of(PERSISTENT_VOLUMES).entries)
        entry = server.lookup.cached(resources.CONFIG_MAPS, "kube-system", backup_state.NAME)
        state = decode(entry.raw, ConfigMap).data if entry is not None else {}
        claims, all_volumes = list(self._claims.kept.values()), list(self._volumes.kept.values())
        pause, days = server.settings.current.volume_backup_pause, server.settings.current.leftover_days
        work = partial(backups.findings, state, claims, all_volumes, configured, self._clock.now(), pause, days)
        return await offload.run(work, objects=len(claims) + len(all_volumes))


def _check_failed(about: Ref) -> Finding:
    """Return the finding which says that a health check has crashed."""
    step = Next("The log of the master that was asked says why", "journalctl -u kybern-master")
    return not_checked(about, "A health check has failed, so there may be more findings.", step)
