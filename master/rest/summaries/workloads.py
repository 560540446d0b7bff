"""A view of every kind that runs pods, and the application to which such an object belongs. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.api.syntax import names
from kybern.api.types import Object
from kybern.api.wellknown import ANNOTATION_HELM_RELEASE, LABEL_COMPOSE_PROJECT
from kybern.struct import Frozen


class ApplicationName(Frozen, order=True):
    """Names an application. `kind` is Compose, Helm, or the kind of a workload that stands alone."""

    namespace: str
    name: str
    kind: str


class Workload(Object):
    """A Deployment, StatefulSet, DaemonSet, CronJob or Job."""

    spec: dict[str, Any] = {}

    @property
    def _template(self) -> Mapping[str, Any]:
        return self.spec.get("jobTemplate", {}).get("spec", self.spec).get("template") or {}

    @property
    def pod_labels(self) -> dict[str, str]:
        """The labels of its pods."""
        return self._template.get("metadata", {}).get("labels") or {}

    @property
    def containers(self) -> list[dict[str, Any]]:
        """The containers of its pods, without init containers."""
        return self._template.get("spec", {}).get("containers") or []

    @property
    def volumes(self) -> list[dict[str, Any]]:
        """The volumes of its pods, without those from a StatefulSet's claim templates."""
        return self._template.get("spec", {}).get("volumes") or []

    @property
    def application(self) -> ApplicationName:
        """Its Compose project or Helm release, or else the workload itself."""
        if project := self.metadata.labels.get(LABEL_COMPOSE_PROJECT):
            return ApplicationName(self.namespace, project, "Compose")
        # An annotation can be any text, and a summary repeats this name for each volume.
        if (release := self.metadata.annotations.get(ANNOTATION_HELM_RELEASE)) and not names.subdomain(release):
            return ApplicationName(self.namespace, release, "Helm")
        return ApplicationName(self.namespace, self.name, self.kind)
