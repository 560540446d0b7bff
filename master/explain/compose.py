"""Puts the advice for a Compose service in the terms of its file. Pure.

A change with kubectl would be missing from the file, and would stop the next apply with a conflict.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from kybern import reasons
from kybern.api.records.compose.docker_network import DOCKER_DNS
from kybern.api.types import Container, Pod
from kybern.api.types.base import Object
from kybern.api.wellknown import COMPOSE_COPY_PREFIX, COMPOSE_PULL_SECRET, LABEL_COMPOSE_PROJECT
from kybern.explain.model import Diagnosis, State
from kybern.findings import REGISTRY, Finding, Next
from kybern.formatting import argument, command_line
from kybern.struct import replace
from master.explain.cluster_state import AnyObject
from master.explain.owners import workload_changed_by

_READ_ONLY = ("read-only file system", "not writable")
_IMAGE = "Correct `image`"
_COMMAND = "Correct `command` or `entrypoint`"
_HEALTH = "Fix what the health check reports, or change `healthcheck`"
_RESERVATION = "Add a node, or lower `mem_reservation` or `deploy.resources.reservations`"
_LIMITS = "Set `mem_limit` and `cpus` within the namespace's rules"
_PLACEMENT = "Change `deploy.placement` or `platform`"
_ADVICE: Mapping[str, str] = {
    reasons.OUT_OF_MEMORY: "Give the container more memory with `mem_limit` or `deploy.resources`",
    reasons.IMAGE_MISSING: _IMAGE,
    reasons.IMAGE_NAME_INVALID: _IMAGE,
    reasons.IMAGE_PLATFORM_MISSING: _IMAGE,
    reasons.IMAGE_NOT_ON_NODE: "Remove `pull_policy: never`",
    reasons.COMMAND_MISSING: _COMMAND,
    reasons.COMMAND_DENIED: _COMMAND,
    reasons.ENDS_AT_ONCE: 'Keep `command` in the foreground, or set `restart: "no"`',
    reasons.EXITED: "If it is meant to keep running, set `restart: unless-stopped`",
    reasons.READINESS_PROBE_FAILS: _HEALTH,
    reasons.LIVENESS_PROBE_FAILS: _HEALTH,
    # An apply adds this probe for the port of a site that has no `healthcheck`.
    reasons.STARTUP_PROBE_FAILS: "Have the program listen on that port of 0.0.0.0, or correct the site's port",
    reasons.RUNS_AS_ROOT: "Set `user`",
    reasons.VOLUME_NOT_MOUNTED: "Correct `volumes`",
    reasons.NO_ROOM: _RESERVATION,
    reasons.LARGER_THAN_ANY_NODE: _RESERVATION,
    reasons.QUOTA_NEEDS_AMOUNTS: _LIMITS,
    reasons.LIMIT_RANGE: _LIMITS,
    reasons.NODE_SELECTOR_MATCHES_NONE: _PLACEMENT,
    reasons.VOLUME_ELSEWHERE: "Allow the server that has the data with `deploy.placement`",
    reasons.NO_ENDPOINTS: "Raise `deploy.replicas`",
}
_ADDRESS_HINTS = (
    "Unlike under Docker, a container is alone in its subnet. If a server admits only its own subnet, name the pods' "
    "range in its settings, by default 10.244.0.0/16.",
    "Unlike under Docker, a service's name has another address than its container. If servers know each other by "
    "address, give them `deploy: {endpoint_mode: dnsrr}`.",
)


def address_hints(subject: Object, verdict: Diagnosis) -> tuple[str, ...]:
    """How the addresses of a Compose service differ from Docker's, if it looks healthy.

    A server that refuses or misdirects its clients for these reasons keeps running, and the setting may be in its
    image, where no apply sees it. Most services are not affected, so these are no findings.
    """
    if verdict.state is not State.FINE or LABEL_COMPOSE_PROJECT not in subject.metadata.labels:
        return ()
    annotations = subject.metadata.annotations
    if isinstance(subject, AnyObject) and subject.api_version == "apps/v1":
        annotations = subject.wanted.get("template", {}).get("metadata", {}).get("annotations", {})
    return _ADDRESS_HINTS if annotations.get(DOCKER_DNS) == "true" else ()


def in_terms_of_the_file(subject: Object, verdict: Diagnosis) -> Diagnosis:
    """The verdict, with an apply in the place of each command that would change a Compose project's workload."""
    if not (project := subject.metadata.labels.get(LABEL_COMPOSE_PROJECT)):
        return verdict
    return replace(verdict, findings=tuple(_reworded(each, project, subject.namespace) for each in verdict.findings))


def _reworded(finding: Finding, project: str, namespace: str) -> Finding:
    # A finding about a registry, or about another Secret, is about a login that somebody has set up by hand.
    is_ours = (
        finding.object is None
        or finding.object.kind not in ("Secret", REGISTRY)
        or finding.object.name == COMPOSE_PULL_SECRET
    )
    if finding.reason in (reasons.IMAGE_DENIED, reasons.REGISTRY_LOGIN_REFUSED) and is_ours:
        text = "If `image` is right, log in to its registry with Docker, and send that login"
        return replace(finding, next=Next(text, f"{apply_command(project, namespace)} --with-registry-auth"))
    if not (service := workload_changed_by(finding.next, namespace).partition("/")[2]):
        return finding
    if finding.reason == reasons.ROLLOUT_STUCK:
        return replace(finding, next=Next("Roll back to before the last deploy", rollback_command(project, namespace)))
    advice = _ADVICE.get(finding.reason, "Remove the cause")
    text = f"{advice} in the service {service} of the Compose file, and apply again"
    return replace(finding, next=Next(text, apply_command(project, namespace)))


def for_read_only_copy(pod: Pod, container: Container, log: Sequence[str]) -> Next | None:
    """The advice for a service whose log says that it cannot change the copy of a mounted file or folder."""
    project = pod.metadata.labels.get(LABEL_COMPOSE_PROJECT)
    refusals = [line for line in log if any(words in line.lower() for words in _READ_ONLY)]
    for mount in container.volume_mounts:
        # A program may name the file by a relative path.
        name = mount.mount_path.rstrip("/").rpartition("/")[2]
        if project and mount.name.startswith(COMPOSE_COPY_PREFIX) and any(name in line for line in refusals):
            text = f"{mount.mount_path} is a read-only copy. Mount it without `:ro`, and name its source as PATH"
            return Next(text, f"{apply_command(project, pod.namespace)} --mount PATH=data")
    return None


def for_other_platform(pod: Pod, image: str, platform: str, push: str) -> Next | None:
    """The advice for a service whose image is for another processor. `push` builds and pushes that image."""
    if not (project := pod.metadata.labels.get(LABEL_COMPOSE_PROJECT)):
        return None
    apply = apply_command(project, pod.namespace)
    if not image.startswith(f"localhost/{pod.namespace}/"):
        return Next(f"Name an image for {platform} in `image`, or else build and push one", f"{push} && {apply}")
    if image.endswith(":moved"):
        text = (
            "The service has kept the image of your computer's Docker. Take the registries' images, which may be newer"
        )
        return Next(text, f"{apply} --pull always")
    text = f"Build it again; if the nodes differ, first give the service `platform: {platform}`"
    return Next(text, f"{apply} --build")


def apply_command(project: str, namespace: str) -> str:
    """The command that applies a project."""
    return command_line(
        "kybern", "compose", "-p", argument(project), "-n", argument(namespace), "-f", "FILE", "up", "-d"
    )


def rollback_command(project: str, namespace: str) -> str:
    """The command that returns a project to before its last deploy."""
    return command_line("kybern", "compose", "-p", argument(project), "-n", argument(namespace), "up", "--rollback")
