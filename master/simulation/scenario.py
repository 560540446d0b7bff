"""The simulation's input: a validated YAML file."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import msgspec
import yaml

from kybern.api import quantity
from kybern.api.syntax import names
from kybern.config import yaml_file
from kybern.document import Document
from kybern.duration import parse_duration
from kybern.formats import manifest_yaml
from kybern.struct import Frozen

MAX_NODES = 10_000
MAX_PODS = 200_000
MAX_DURATION = 30 * 86_400.0

Count = Annotated[int, msgspec.Meta(ge=1)]


class ScenarioError(ValueError):
    """An invalid scenario; the message names the field and the rule."""


class Duration(float):
    """Seconds; written as `10s`, `5m` or `1h30m`."""


class Nodes(Frozen, forbid_unknown_fields=True):
    """A group of identical nodes, named `NAME-1` and so on, assigned to zones round-robin."""

    count: Count = 1
    name: str = "node"
    cpu: str = "8"
    memory: str = "32Gi"
    pods: Count = 110
    zones: list[str] = msgspec.field(default_factory=list)
    labels: dict[str, str] = msgspec.field(default_factory=dict)


class Workload(Frozen, forbid_unknown_fields=True):
    """Deployments of one kind, called `NAME-1` and so on. `cpu` and `memory` are what a pod requests."""

    name: str
    count: Count = 1
    replicas: Annotated[int, msgspec.Meta(ge=0)] = 1
    cpu: str = "100m"
    memory: str = "128Mi"
    namespace: str = "default"
    priority_class: str = msgspec.field(default="", name="priorityClass")
    node_selector: dict[str, str] = msgspec.field(default_factory=dict, name="nodeSelector")


class Scale(Frozen, forbid_unknown_fields=True):
    """A new replica count for a Deployment or StatefulSet, named `NAME` or `NAMESPACE/NAME`."""

    name: str
    replicas: Annotated[int, msgspec.Meta(ge=0)]


class ScenarioEvent(Frozen, forbid_unknown_fields=True):
    """What happens at a moment; several things may happen at once.

    `lose` are nodes that fall silent, `restore` those that are back, `drain` those that are cordoned and emptied:
    names, or `zone=NAME` for all of a zone. `run` are workloads, `apply` files of manifests.
    """

    at: Duration = Duration(0)
    lose: list[str] = msgspec.field(default_factory=list)
    restore: list[str] = msgspec.field(default_factory=list)
    drain: list[str] = msgspec.field(default_factory=list)
    add: list[Nodes] = msgspec.field(default_factory=list)
    run: list[Workload] = msgspec.field(default_factory=list)
    apply: list[Path] = msgspec.field(default_factory=list)
    scale: list[Scale] = msgspec.field(default_factory=list)


class Pods(Frozen, forbid_unknown_fields=True):
    """How long pods take to start (image and readiness), to stop and, in Jobs, to complete."""

    start: Duration = Duration(3)
    stop: Duration = Duration(1)
    run: Duration = Duration(60)


class Scenario(Frozen, forbid_unknown_fields=True):
    """A whole scenario. `events` begin when the cluster has settled, and `duration` counts from there."""

    seed: int = 1
    duration: Duration = Duration(3600)
    nodes: list[Nodes] = msgspec.field(default_factory=list)
    workloads: list[Workload] = msgspec.field(default_factory=list)
    events: list[ScenarioEvent] = msgspec.field(default_factory=list)
    pods: Pods = msgspec.field(default_factory=Pods)
    # Settings of the cluster, as in master.yaml.
    cluster: Document = msgspec.field(default_factory=dict)


def read(path: Path) -> Scenario:
    """A scenario's file; paths in it are relative to its folder.

    Raises:
        ScenarioError: naming the field and the rule that it breaks.
    """
    try:
        yaml_file.check(data := path.read_bytes())
        document = manifest_yaml.load(data)
    except (OSError, yaml.YAMLError, ValueError) as error:
        raise ScenarioError(f"cannot read {path}: {' '.join(str(error).split())}") from error
    try:
        return of(document if document is not None else {}, path.parent)
    except ScenarioError as error:
        raise ScenarioError(f"{path}: {error}") from error


def of(document: Any, folder: Path) -> Scenario:
    """Build a scenario from parsed YAML.

    Raises:
        ScenarioError: naming the field and the rule that it breaks.
    """

    def decode(kind: type, value: object) -> object:
        if kind is Duration:
            return Duration(value if isinstance(value, int | float) else parse_duration(str(value)))
        if kind is Path:
            return folder / str(value)
        raise NotImplementedError(kind)

    try:
        scenario = msgspec.convert(document, Scenario, dec_hook=decode, strict=False)
    except ValueError as error:
        raise ScenarioError(str(error)) from error
    _check(scenario)
    return scenario


def _check(scenario: Scenario) -> None:
    if not 0 < scenario.duration <= MAX_DURATION:
        raise ScenarioError("duration must be positive and at most 30 days")
    late = [e.at for e in scenario.events if not 0 <= e.at <= scenario.duration]
    if late:
        raise ScenarioError(f"events: at {late[0]:g} s is not within the duration, {scenario.duration:g} s")
    nodes = [*scenario.nodes, *(n for e in scenario.events for n in e.add)]
    workloads = [*scenario.workloads, *(w for e in scenario.events for w in e.run)]
    if sum(n.count for n in nodes) > MAX_NODES:
        raise ScenarioError(f"nodes: at most {MAX_NODES} can be simulated")
    if sum(w.count * w.replicas for w in workloads) > MAX_PODS:
        raise ScenarioError(f"workloads: at most {MAX_PODS} pods can be simulated")
    for part, kinds in (("nodes", nodes), ("workloads", workloads)):
        for group in kinds:
            if wrong := names.label(group.name):
                raise ScenarioError(f"{part}: name {group.name!r}: {wrong[0]}")
            for field in ("cpu", "memory"):
                try:
                    quantity.parse(getattr(group, field))
                except ValueError as error:
                    raise ScenarioError(f"{part}: {group.name}.{field}: {error}") from error
