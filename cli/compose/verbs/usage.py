"""The rows of `kybern compose stats` and `kybern compose ls`. Functions raise StatusError."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict

import msgspec

from cli.compose import naming
from cli.compose.cluster.objects import WORKLOADS, ProjectClient
from cli.compose.verbs.containers import containers_in
from cli.shared.writers import is_stopped
from kybern.api import quantity
from kybern.api.kinds.metrics import POD_METRICS
from kybern.claims.users import has_ended
from kybern.formatting import size

_UNKNOWN = "--"


class Usage(msgspec.Struct, frozen=True, rename="pascal"):
    """A running container, with the field names of `docker compose stats --format json`."""

    name: str
    service: str
    cpu_perc: str = msgspec.field(name="CPUPerc")
    mem_usage: str
    mem_perc: str


class ListedProject(msgspec.Struct, frozen=True, rename="pascal"):
    """A project. `status` counts its containers as Compose does: `exited(1), running(2)`."""

    name: str
    status: str
    namespace: str

    @property
    def has_exited(self) -> bool:
        """Whether all of the project's containers have exited."""
        return self.status.startswith("exited") and "," not in self.status


async def usage(client: ProjectClient) -> list[Usage]:
    """Return the CPU and memory that the running containers use, as their nodes have last measured it."""
    pods, metrics = await asyncio.gather(client.labelled("Pod"), client.api.documents(POD_METRICS, client.namespace))
    measured = {(pod["metadata"]["name"], each["name"]): each["usage"] for pod in metrics for each in pod["containers"]}
    rows = []
    for pod in pods:
        limits = {each["name"]: each.get("resources", {}).get("limits", {}) for each in pod["spec"]["containers"]}
        for each in (each for each in containers_in([pod]) if each.state == "running"):
            used, limit = measured.get((each.name, each.service)), quantity.whole(limits[each.service].get("memory"))
            memory = quantity.whole(used["memory"]) if used else 0
            cpu = f"{quantity.of(used['cpu']):.2%}" if used else _UNKNOWN
            both = f"{size(memory) if used else _UNKNOWN} / {size(limit) if limit else _UNKNOWN}"
            share = f"{memory / limit:.2%}" if used and limit else _UNKNOWN
            rows.append(Usage(each.name, each.service, cpu, both, share))
    return rows


async def projects(client: ProjectClient) -> list[ListedProject]:
    """List the projects that have services. `client` has no project. A service without pods counts as one container."""
    states = defaultdict[tuple[str, str], Counter[str]](Counter)
    with_pods: set[tuple[str, ...]] = set()
    for document in await client.labelled("Pod", *WORKLOADS):
        metadata = document["metadata"]
        project = metadata["labels"][naming.PROJECT], metadata["namespace"]
        if document["kind"] == "Pod":
            for each in (each for each in containers_in([document]) if not each.one_off):
                states[project][each.state] += 1
                with_pods.add((*project, each.service))
            continue
        for spec in document["spec"]["template"]["spec"]["containers"]:
            if (*project, spec["name"]) not in with_pods:
                states[project]["exited" if is_stopped(document) or has_ended(document) else "created"] += 1
    return [
        ListedProject(name, ", ".join(f"{state}({count})" for state, count in sorted(counts.items())), namespace)
        for (name, namespace), counts in sorted(states.items())
    ]
