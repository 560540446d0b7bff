"""A scenario that is being written, and the objects that several areas use."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

from kybern.document import Document
from tests.compare.control import statuses
from tests.compare.scenario import Step

WEB = {"app": "web"}
HOLD = "example.com/hold"
# Nodes of a scenario have this label and taint, which keep other scenarios' pods away.
OWN = "example.com/scenario"
ON_OWN_NODES: Document = {"nodeSelector": {OWN: "$NS"}, "tolerations": [{"key": OWN, "value": "$NS"}]}
OWN_TAINT = {"key": OWN, "value": "$NS", "effect": "NoSchedule"}


class Script(random.Random):
    """Random choices, and the steps so far. Each method that is named like a step adds one."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.steps: list[Step] = []
        self.ordered: list[str] = []

    def one(self, *values: Any) -> Any:
        return self.choice(values)

    def chance(self, share: float = 0.5) -> bool:
        return self.random() < share

    def some(self, share: float = 0.4, /, **choices: list[Any]) -> Document:
        """Some of the fields, each with one of its values."""
        return {name: self.choice(values) for name, values in choices.items() if self.chance(share)}

    def repeat(self, least: int, most: int, *actions: Callable[[], object]) -> None:
        for _ in range(self.randint(least, most)):
            self.choice(actions)()

    def create(self, kind: str, name: str, metadata: Document | None = None, **fields: Any) -> None:
        self.steps.append({"create": {"kind": kind, "metadata": {"name": name, **(metadata or {})}, **fields}})

    def patch(self, target: str, body: Any, **options: Any) -> None:
        self.steps.append({"patch": target, "with": body, **options})

    def spec(self, target: str, **fields: Any) -> None:
        self.patch(target, {"spec": fields})

    def label(self, target: str, **labels: str | None) -> None:
        self.patch(target, {"metadata": {"labels": labels}})

    def delete(self, target: str, **options: Any) -> None:
        self.steps.append({"delete": target, **({"with": options} if options else {})})

    def cascade(self, target: str) -> None:
        """Delete with one of the propagation policies."""
        self.delete(target, **self.some(0.8, propagationPolicy=["Orphan", "Foreground", "Background"]))

    def pods(self, state: str, **options: Any) -> None:
        self.steps.append({"pods": state, **options})

    def one_pod(self, *states: str, **options: Any) -> None:
        self.pods(self.choice(states), pick=self.randrange(6), **options)

    def any_pod(self) -> str:
        return f"Pod/#{self.randrange(6)}"

    def evict(self, name: str, **options: Any) -> None:
        body = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "$NAME"}, "deleteOptions": options}
        self.steps.append({"post": f"{name}/eviction", "with": body})

    def table(self, *kinds: str) -> None:
        """Of kinds with a namespace, or of single objects."""
        self.steps += [{"get": kind, "table": True, "settle": False} for kind in kinds]

    def hurry(self) -> None:
        """The next step does not depend on what controllers make of the last one."""
        self.steps[-1]["settle"] = False

    def node(self, name: str, cpu: str = "10000", **labels: str) -> None:
        self.steps.append({"create": statuses.node(f"$NS-{name}", {OWN: "$NS", **labels}, [OWN_TAINT], cpu)})


def pod_spec(image: str = "web:1", container: Document | None = None, **fields: Any) -> Document:
    containers = [{"name": "c", "image": image, **(container or {})}]
    return {"containers": containers, "automountServiceAccountToken": False, **fields}


def template(image: str = "web:1", **fields: Any) -> Document:
    return {"metadata": {"labels": WEB}, "spec": pod_spec(image, **fields)}


def workload(pod: Document | None = None, **fields: Any) -> Document:
    return {"selector": {"matchLabels": WEB}, "template": template(**(pod or {})), **fields}


def new_image(script: Script, target: str) -> None:
    containers = [{"name": "c", "image": script.one("web:1", "web:2", "web:2", "web:3")}]
    script.patch(target, {"spec": {"template": {"spec": {"containers": containers}}}}, type="strategic")


def claim(size: str = "1Gi", **fields: Any) -> Document:
    return {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}, **fields}
