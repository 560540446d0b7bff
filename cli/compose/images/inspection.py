"""Asks nodes what a project's images declare, because a `VOLUME` needs a claim before its service starts.

Each new image gets a short-lived pod. Its node pulls the image with the namespace's own rights, reports the facts in
the pod's status, and runs nothing of the image. That is an *inspection*. It also shows that a node can get the image,
before any old pod stops.

A deploy has one `Inspector`, which inspects all of its new images together. `start_of` and `user_of` ask about a single
image: for the command of a `run`, and for the owner of files that are copied from a Mac.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

import msgspec

from cli.compose import naming
from cli.compose.cluster.objects import ProjectClient, containers_of
from cli.compose.convert.converted import ConvertedProject
from cli.compose.images.platforms import Processors, architectures_of
from cli.compose.images.pull_secret import registry_of
from cli.compose.inspected import InspectedImage
from cli.compose.notes import Weight
from cli.compose.ownership import Document
from cli.shared.waiting import Watched, all_of, until
from kybern.api import resources
from kybern.api.errors import Reason, StatusError
from kybern.api.records.compose import docker_extras, image_facts, like_docker
from kybern.api.records.compose.image_facts import ImageFacts, ImagePlatform, ImageStart, ImageUser
from kybern.api.records.nodes import pull_faults
from kybern.api.types import Node, Pod, decode
from kybern.errors import UserError
from kybern.formatting import several
from kybern.images.platforms import architecture_of

# The label of an inspection's pod; its value is the project.
LABEL = "compose.kybern.io/inspection"
_CONTAINER = "image"
_NOBODY = 65534
# The least wait for a node to take up a pod, whatever the user's timeout is; and the further wait for its pull.
_MIN_TIMEOUT = 60.0
_PULL_TIMEOUT = 3600


class PullFailedError(UserError):
    """A node has tried to get an image, and has failed."""


@dataclass(frozen=True)
class _Service:
    """A service's container, and the workload that has it."""

    container: Document
    workload: Document
    pull_secrets: Sequence[Document] = ()
    # Whether the service is inspected by itself, outside a deploy's batch. Its pod then gets an empty `LABEL`, because
    # a deploy deletes all pods in which that label names the project.
    is_single: bool = False
    # The name of the user to look up. Empty stands for the image's USER, and None asks for no user.
    user: str | None = None

    @property
    def label(self) -> str:
        return str(self.container["name"])

    @property
    def reference(self) -> str:
        return str(self.container["image"])


class _Report(NamedTuple):
    """A node's report on an image, which it writes into the status of the inspection's pod."""

    facts: ImageFacts
    platform: ImagePlatform
    start: ImageStart
    user: ImageUser


class Inspector:
    """Inspects images for one deploy. Methods raise StatusError."""

    def __init__(self, client: ProjectClient, timeout: float, progress: Callable[[str], object]) -> None:
        self._client = client
        self._timeout = max(timeout, _MIN_TIMEOUT)
        self._progress = progress
        # The ready nodes that are known to lack `like_docker.FEATURE`, and those that lack `docker_extras.FEATURE`.
        self.unable_nodes: list[str] = []
        self.nodes_without_extras: list[str] = []
        # The pull secrets that the namespace has just been given. A master may not add them to new pods yet.
        self.pull_secrets: Sequence[Document] = ()
        # Why no image can be inspected at all; empty if nothing prevents it.
        self.obstacle = ""
        # Whether neither waiting nor an upgrade makes inspections possible: the cause is a role, a quota or the
        # runtime.
        self._is_lasting = False
        self.processors = Processors()

    @property
    def is_unable(self) -> bool:
        """Whether it is known that this deploy cannot inspect images."""
        return bool(self.unable_nodes or self.obstacle)

    @property
    def weight_of_failure(self) -> Weight | None:
        """The weight of a note about replacing a container whose image cannot be inspected.

        It blocks the deploy if waiting or an upgrade would help, and only warns otherwise. It is None if images can be
        inspected.
        """
        if not self.is_unable:
            return None
        return Weight.DATA if self._is_lasting else Weight.BLOCKS

    async def read_nodes(self) -> None:
        """Read which features the nodes have. A user who may not list nodes learns that only from an inspection."""
        self.processors = await processors_of(self._client)
        if self.processors.assumed is not None:
            return
        ready = [node for node in self.processors.nodes if node.ready]
        self.unable_nodes = [node.name for node in ready if like_docker.FEATURE not in node.status.declared_features]
        self.nodes_without_extras = [n.name for n in ready if docker_extras.FEATURE not in n.status.declared_features]
        self.obstacle = "" if ready else "no node is ready"
        with_crio = {n.name for n in ready if n.status.node_info.container_runtime_version.startswith("cri-o")}
        self._is_lasting = bool(with_crio)

    async def inspect(
        self, converted: ConvertedProject, known: Mapping[str, InspectedImage], again: Collection[str] = ()
    ) -> dict[str, InspectedImage]:
        """Inspect the project's new images, and return their facts together with those `known`.

        The result is for `ConvertOptions.images`. The namespace must exist.

        The images of the services in `again` are inspected even if they are known.

        Raises:
            UserError: when an image cannot be pulled.
        """
        images = dict(known)
        services = (
            _Service(c, each.document, self.pull_secrets)
            for each in converted.workloads
            for c in containers_of(each.document)
        )
        references = {label: image.reference for label, image in known.items() if label not in again}
        new = [service for service in services if references.get(service.label) != service.reference]
        # On a node without the feature, the empty claim for a VOLUME would hide the image's files.
        if not new or self.is_unable:
            return images
        self._progress(f"pulling the images of {several([service.label for service in new])}")
        try:
            answers = await _ask_nodes(self._client, new, self._timeout)
        except StatusError as error:
            # A role or a quota may allow the project's workloads, and no further pod.
            if error.reason != Reason.FORBIDDEN:
                raise
            self.obstacle, self._is_lasting = error.message, True
            return images
        self.unable_nodes = sorted({answer for answer in answers.values() if isinstance(answer, str)})
        for service in new:
            if isinstance(report := answers[service.reference], _Report) and not self.unable_nodes:
                images[service.label] = InspectedImage(service.reference, report.facts)
                self.processors.reports[service.label] = report.platform
        return images


async def processors_of(client: ProjectClient) -> Processors:
    """Return what this user can learn about the nodes' processors without an inspection. Raises StatusError."""
    try:
        nodes = [decode(item, Node) for item in (await client.api.list(resources.NODES)).items]
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        # Every user may read the master's platform, and a cluster's machines nearly always have the same one.
        return Processors(assumed=architecture_of((await client.api.get("/version", {})).get("platform", "")))
    homes: dict[str, set[str]] = {}
    for pod in await client.labelled("Pod") if len(architectures_of(nodes)) > 1 else ():
        for container in pod["spec"]["containers"]:
            homes.setdefault(container["name"], set()).add(pod["spec"].get("nodeName", ""))
    return Processors(nodes, homes=homes)


async def start_of(client: ProjectClient, workload: Document, container: Document) -> ImageStart | None:
    """Return the entrypoint and command of a container's image, or None if no node reports them. Raises StatusError."""
    report = await _ask_node(client, _Service(container, workload, is_single=True))
    return report.start if report is not None and report.start != ImageStart() else None


async def user_of(client: ProjectClient, workload: Document, container: Document) -> int | None:
    """Return the uid that a container starts with, or None if no node reports it. Raises StatusError."""
    if (number := container.get("securityContext", {}).get("runAsUser")) is not None:
        return int(number)
    requests = like_docker.of_annotations(workload["spec"]["template"]["metadata"].get("annotations", {})).containers
    name = requests.get(container["name"], like_docker.ContainerRequest()).user
    report = await _ask_node(client, _Service(container, workload, is_single=True, user=name))
    return report.user.uid if report is not None else None


async def _ask_node(client: ProjectClient, service: _Service) -> _Report | None:
    """Inspect one image. Return None if the node does not know inspections, or if the pod is forbidden."""
    name = f"inspect-{service.label[:45]}-{secrets.token_hex(4)}"
    deadline = asyncio.get_running_loop().time() + _MIN_TIMEOUT

    def answered(stored: Document | None) -> _Report | str | None:
        found = msgspec.convert(stored, Pod) if stored is not None else None
        return _answer(found, service, asyncio.get_running_loop().time() - deadline)

    try:
        await _create_pod(client, name, service)
        if isinstance(answer := await client.until(("Pod", name), answered), _Report):
            return answer
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
    finally:
        await client.delete(("Pod", name))
    return None


async def _ask_nodes(client: ProjectClient, services: Sequence[_Service], timeout: float) -> dict[str, _Report | str]:
    """Inspect several images. Return by image its report, or the name of a node that does not know inspections."""
    by_image = {service.reference: service for service in services}
    waiting = {f"inspect-{service.label[:45]}-{secrets.token_hex(4)}": service for service in by_image.values()}
    answers: dict[str, _Report | str] = {}
    pods: dict[str, Pod] = {}
    deadline = asyncio.get_running_loop().time() + timeout
    watched = Watched(client.api, resources.PODS, client.namespace, labels=f"{LABEL}={client.project}")

    async def have_answered() -> bool:
        nonlocal pods
        pods = {pod.name: pod for pod in msgspec.convert(await watched.documents(), list[Pod])}
        overdue = asyncio.get_running_loop().time() - deadline
        for name, service in list(waiting.items()):
            if (answer := _answer(pods.get(name), service, overdue)) is not None:
                answers[waiting.pop(name).reference] = answer
        return not waiting

    try:
        await all_of(_create_pod(client, name, service) for name, service in waiting.items())
        await until(have_answered, watched)
    finally:
        # This also deletes the pods that a killed deploy has left.
        await all_of(client.delete(("Pod", name)) for name in (await _pods(client) if waiting else pods))
    return answers


async def _create_pod(client: ProjectClient, name: str, service: _Service) -> None:
    """Create an inspection's pod.

    It requests no resources, so that it fits a full node. If that is forbidden, as by a LimitRange, it gets the
    service's requests.
    """
    try:
        await client.apply(_pod(name, client.project, service, {}), force=False)
    except StatusError as error:
        if error.reason != Reason.FORBIDDEN:
            raise
        amounts = service.container.get("resources", {})
        requests = {**amounts.get("limits", {}), **amounts.get("requests", {})}
        await client.apply(_pod(name, client.project, service, requests), force=False)


async def _pods(client: ProjectClient) -> dict[str, Pod]:
    listed = await client.api.list(resources.PODS, client.namespace, labels=f"{LABEL}={client.project}")
    return {pod.name: pod for pod in (decode(item, Pod) for item in listed.items)}


def _answer(pod: Pod | None, service: _Service, overdue: float) -> _Report | str | None:
    """Return the report in the status of an inspection's pod, or None if there is none yet. Pure.

    If the node has started the container instead, it does not know inspections, and its name is returned. `overdue` is
    the time since the timeout, in seconds.

    Raises:
        UserError: when there will be no answer.
    """
    problem = f"no service was changed, because no node gets the image of {service.label}, {service.reference}"
    if pod is None:
        raise UserError(f"{problem}: the pod that pulls it was deleted", "apply again")
    status = next(iter(pod.status.container_statuses), None)
    if status is not None and status.container_id:
        return pod.spec.node_name
    state = status.state.waiting if status is not None else None
    if state is not None and state.reason == image_facts.REASON:
        with suppress(msgspec.DecodeError):
            read = partial(msgspec.json.decode, state.message)
            return _Report(read(type=ImageFacts), read(type=ImagePlatform), read(type=ImageStart), read(type=ImageUser))
    if state is not None and state.reason != "ContainerCreating":
        raise PullFailedError(f"{problem}: {state.message}", _advice(service.reference, state.message))
    is_pulling = state is not None and not state.message
    if pod.finished or overdue > (_PULL_TIMEOUT if is_pulling else 0):
        scheduled = pod.condition("PodScheduled")
        cause = pod.status.message or (state and state.message) or (scheduled and scheduled.message)
        raise UserError(f"{problem}: {cause or 'its node does not answer'}", "see `kybern status`, then apply again")
    return None


def _advice(image: str, message: str) -> str:
    """Return the advice for a pull that has failed with this message. Pure."""
    check = "check `image:`; `kybern image push` copies a local image"
    log_in = f"after `docker login {registry_of(image)}`, give `kybern compose up` or `pull` --with-registry-auth once"
    match pull_faults.of_runtime(message).reason:
        case "Denied":
            # Registries also refuse the names that they do not have.
            return f"a private image needs a valid login: {log_in}. Otherwise {check}"
        case "RateLimited":
            return f"the registry limits pulls, so try again later. A login may raise the limit: {log_in}"
        case "PlatformMissing":
            return "name an image for the nodes' platform; if only some nodes fit, `platform:` chooses those"
        case _:
            return check


def _pod(name: str, project: str, service: _Service, requests: Mapping[str, str]) -> dict[str, Any]:
    """Return an inspection's pod. Every level of Pod Security admits it, on a node where the service may run. Pure."""
    of_service = service.workload["spec"]["template"]["spec"]
    # A ResourceQuota or a LimitRange may demand limits. Devices are left out, because the service's old pod may hold
    # them.
    limits = {k: v for k, v in service.container.get("resources", {}).get("limits", {}).items() if "/" not in k}
    container = {
        "name": _CONTAINER,
        "image": service.reference,
        "imagePullPolicy": service.container["imagePullPolicy"],
        # A node without the feature tries to start the container, and no image can have this program.
        "command": ["/proc/none"],
        "resources": {"limits": limits, "requests": {key: requests.get(key, "0") for key in limits}},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    spec = {
        "containers": [container],
        "imagePullSecrets": service.pull_secrets,
        "restartPolicy": "Never",
        "activeDeadlineSeconds": _PULL_TIMEOUT,
        "terminationGracePeriodSeconds": 0,
        "automountServiceAccountToken": False,
        "securityContext": {"runAsNonRoot": True, "runAsUser": _NOBODY, "seccompProfile": {"type": "RuntimeDefault"}},
        "nodeSelector": of_service.get("nodeSelector", {}),
        "affinity": {key: value for key, value in of_service.get("affinity", {}).items() if key == "nodeAffinity"},
    }
    request = like_docker.PodRequest({_CONTAINER: like_docker.ContainerRequest(service.user or "", inspect_only=True)})
    annotations = {like_docker.ANNOTATION: like_docker.encode(request)}
    annotations |= docker_extras.annotations_of(docker_extras.Extras(reports_user=service.user is not None))
    labels = {naming.PROJECT: project, LABEL: "" if service.is_single else project}
    metadata = {"name": name, "labels": labels, "annotations": annotations}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
