"""Builds the manifests that a deploy sends: images are pinned, and unchanged services keep their old manifests.

The manifests depend on facts that a deploy learns only step by step, such as an image's digest and its `VOLUME`s. So
`verbs/preparation.py` keeps them in a `Draft`, and asks for its `result` both before and after it has prepared the
images. `result` starts from the converted project, and takes these steps:

1. *Pin* the images, which means to name each by its digest.
2. Leave the services that the command does not name as the cluster has them (`partial_apply.py`).
3. Protect the data that exists only inside a running container (`container_data.py`).
4. Keep the old pod templates of services that the user has not edited. Each deploy records a *stamp* for each workload,
   whose digests show such an edit (`unchanged.py`).
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from msgspec import structs

from cli.compose.cluster.objects import ObjectName, images_of, name_of, services_of
from cli.compose.cluster.parents import Inheritance
from cli.compose.cluster.revisions import Stamp
from cli.compose.cluster.state import State
from cli.compose.convert.conversion import convert
from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service import tmpfs
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.draft import container_data, kept_workloads, partial_apply, support, unchanged
from cli.compose.draft.partial_apply import Scope
from cli.compose.images import cluster_images, registry_images
from cli.compose.images.registry_images import Pins
from cli.compose.inspected import InspectedImage
from cli.compose.load.project import Project
from cli.compose.notes import Note, Weight
from cli.compose.ownership import Document
from kybern.formatting import several

_STAYS = "until the service changes or you add --force-recreate"


class _Pinned(NamedTuple):
    """A converted project with pinned images."""

    project: ConvertedProject
    # The inspections of those images, by service.
    inspected: dict[str, InspectedImage]
    # The last applied manifests of the workloads that the user has not changed.
    unchanged: dict[ObjectName, Document]


@dataclass
class Draft:
    """A project that is being prepared for a deploy.

    The command builds, pulls and inspects images step by step, and asks for a new `result` as it learns more.
    """

    project: Project
    settings: ConvertOptions
    # The namespace that is passed to `convert`, and the project that it returns.
    namespace: str
    converted: ConvertedProject
    state: State
    scope: Scope
    pins: Pins
    # The digests of the built and pushed images, by image name.
    digests: dict[str, str] = field(default_factory=dict)
    inheritance: Inheritance | None = None

    def learn(self, images: Mapping[str, InspectedImage]) -> None:
        """Add the results of nodes' image inspections: pin each tag to its digest, and convert the project again."""
        known = {}
        for service, image in images.items():
            if image.facts.digest:
                self.pins.found.setdefault(image.reference, f"{image.reference}@{image.facts.digest}")
            known[service] = image.without_digest()
        if known != self.settings.images:
            self.settings = replace(self.settings, images=known)
            self.converted = convert(self.project, self.settings, self.namespace)

    def keep_hostnames(self, hostnames: Mapping[str, str]) -> None:
        """Record the host names that services had under Docker, and convert the project again."""
        if hostnames:
            mounted = self.settings.mounted
            record = structs.replace(mounted.record, hostnames={**mounted.record.hostnames, **hostnames})
            self.settings = replace(self.settings, mounted=replace(mounted, record=record))
            self.converted = convert(self.project, self.settings, self.namespace)

    def to_inspect(self, policy: str = "") -> tuple[ConvertedProject, dict[str, InspectedImage]]:
        """Return the chosen services with pinned images, and the known inspections.

        `policy` overrides pull policies.
        """
        pinned, known, _ = self._pinned()
        return registry_images.only(pinned, self.scope.chosen or pinned.services, policy), known

    def result(self, *, force: bool, uninspected: Weight | None) -> ConvertedProject:
        """Return the manifests to apply. The arguments are passed to `container_data.protect`."""
        state, scope = self.state, self.scope
        pinned, _, same = self._pinned()
        result = kept_workloads.keep_existing(pinned, state) if scope.keeps_pods else pinned
        result = partial_apply.limit_to(result, state, scope.chosen or result.services)
        result = container_data.protect(
            result, state, force=force, uninspected=uninspected, recreated=scope.recreated, unchanged=_services(same)
        )
        result = partial_apply.spare_untouched(self._keep_earlier_pods(result, pinned, same), state, scope)
        result = partial_apply.withhold_ways_in(partial_apply.keep_maintenance(result, state, scope), state, scope)
        return replace(result, notes=[*result.notes, *partial_apply.note_unapplied(pinned, state, scope, same)])

    def _keep_earlier_pods(
        self, result: ConvertedProject, pinned: ConvertedProject, same: Mapping[ObjectName, Document]
    ) -> ConvertedProject:
        """Keep the old pod templates of workloads that the user has not changed, but that this version converts anew.

        `same` has their last manifests. Otherwise an upgrade of Kybern would restart services.
        """
        fresh = [each.document for each in pinned.workloads]
        kept = {
            name: kept_workloads.with_pods_of(same[name], new)
            for new in (each.document for each in result.workloads)
            if (name := name_of(new)) in same and new in fresh and not kept_workloads.has_pods_of(same[name], new)
        }
        if not kept:
            return result
        names = several([name for _, name in kept])
        notes = [
            Note("", "services", f"the pods of {names} stay as an earlier Kybern made them, {_STAYS}", Weight.REMARK)
        ]
        for new in (document for document in fresh if name_of(document) in kept):
            if paths := several(
                [each for each in unchanged.left_out(new, kept[name_of(new)]) if each != tmpfs.SHARED_MEMORY]
            ):
                notes.append(Note(name_of(new)[1], "volumes", f"it runs without {paths}, {_STAYS}", Weight.DATA))
            if support.extras_of(new).files and not support.extras_of(kept[name_of(new)]).files:
                text = f"its mounted files lack their modes and owners, {_STAYS}"
                notes.append(Note(name_of(new)[1], "volumes", text, Weight.DATA))
        return replace(kept_workloads.keep_workloads(result, self.state, kept), notes=[*result.notes, *notes])

    def asked(self) -> list[Document]:
        """Return the workloads of all active services with pinned images, including those that this deploy skips."""
        return [each.document for each in self._pinned().project.workloads]

    def stamps(self, applied: ConvertedProject) -> dict[str, Stamp]:
        """Return the stamps to record, by workload.

        A workload that is kept although its file differs keeps its old one.
        """
        pinned, _, same = self._pinned()
        new, stamps = self._stamps(), {}
        asked = {name_of(each.document)[1]: each.document for each in pinned.workloads}
        for document in (each.document for each in applied.workloads):
            name = name_of(document)[1]
            old, wanted = self.state.stamped.get(name), asked.get(name)
            last = same.get(name_of(wanted)) if wanted is not None else None
            # A deploy that was cut off has stamped workloads that it never applied, and this one may leave them alone.
            if last is not None and self.state.history.unfinished and not kept_workloads.has_pods_of(document, last):
                continue
            if wanted is not None and (last is not None or kept_workloads.has_pods_of(document, wanted)):
                stamps[name] = new[name]
            elif old is not None and kept_workloads.has_pods_of(document, old[1]):
                stamps[name] = old[0]
        return stamps

    def converts_anew(self, applied: ConvertedProject) -> bool:
        """Return whether any workload gets a newly converted manifest, rather than the one from its last deploy."""
        pinned, _, same = self._pinned()
        fresh = [each.document for each in pinned.workloads if name_of(each.document) not in same]
        return any(each.document in fresh for each in applied.workloads)

    def _stamps(self) -> dict[str, Stamp]:
        return unchanged.stamps_of(self.project, self.settings, cluster_images.pinned(self.converted, self.digests))

    def _pinned(self) -> _Pinned:
        """Return the project with pinned images, their inspections, and the last manifests of unchanged workloads."""
        built = cluster_images.pinned(self.converted, self.digests)
        same = unchanged.find(self.project, built, self.state, self._stamps(), self.state.stamped)
        before = {**self.pins.named, **images_of(same.values())}
        renewed = self.pins.moved(built, before) | self.scope.recreated
        same = {name: document for name, document in same.items() if renewed.isdisjoint(services_of(document))}
        # Pinning a tag for the first time replaces the pods. So it is also skipped if only something outside the pod
        # template has changed, such as the number of replicas.
        present = {name_of(each): kept_workloads.last_applied(self.state, each) for each in self.state.workloads}
        alike = {
            name: document
            for document in (each.document for each in built.workloads)
            if (name := name_of(document)) in present
            and present[name]["spec"]["template"] == document["spec"]["template"]
        }
        pins = self.pins.wanted(built, _services(same | alike) - renewed)
        known = self.pins.carried_over(self.settings.images, pins)
        staying = (each for each in present.values() if renewed.isdisjoint(services_of(each)))
        pinned = registry_images.pulled_once(registry_images.pinned(built, pins, known), pins, staying)
        return _Pinned(pinned, known, same)


def _services(workloads: Mapping[ObjectName, Document]) -> set[str]:
    return {service for workload in workloads.values() for service in services_of(workload)}
