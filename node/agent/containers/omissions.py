"""What a container runs without, although its pod asks for it. A label says so for as long as it runs. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from kybern import reasons
from kybern.findings import Finding, Next, Ref
from kybern.formatting import kubectl, sentence
from node.agent.containers.env import binary_warning
from node.findings import warning
from node.runtime.confinement import unknown_capabilities
from node.runtime.interface import Container, ContainerSecurityContext

# Followed by the reason.
_LABEL = "kybern.io/omitted."


def of_start(env: Iterable[tuple[str, str]], security: ContainerSecurityContext) -> dict[str, str]:
    """A message for each reason that applies."""
    unknown = ", ".join(unknown_capabilities(security))
    messages = {
        reasons.VARIABLE_NOT_TEXT: binary_warning(env),
        reasons.UNKNOWN_CAPABILITY: unknown and f"Linux has no such capabilities, so they are ignored: {unknown[:200]}",
    }
    return {reason: message for reason, message in messages.items() if message}


def labels_of(omitted: Mapping[str, str]) -> dict[str, str]:
    """For the container."""
    return {_LABEL + reason: message for reason, message in omitted.items()}


def findings_of(container: Container) -> Iterator[Finding]:
    """The warnings about its pod."""
    about = Ref("Pod", container.pod.name, container.pod.namespace)
    line = kubectl(about.namespace, "describe", str(about))
    if message := container.labels.get(f"{_LABEL}UnknownCapability"):
        step = Next("Correct or remove the capability in the pod template", line)
        yield warning(reasons.UNKNOWN_CAPABILITY, f"Container {container.name}: {sentence(message)}.", step, about)
    if message := container.labels.get(f"{_LABEL}VariableNotText"):
        step = Next("Mount the value as a file instead", line)
        yield warning(reasons.VARIABLE_NOT_TEXT, f"Container {container.name}: {sentence(message)}.", step, about)
    if message := container.labels.get(_LABEL + reasons.VOLUME_NOT_KEPT):
        step = Next("Copy the data out, and name the path under `volumes:` or `tmpfs:` in the Compose file", line)
        yield warning(reasons.VOLUME_NOT_KEPT, f"Container {container.name}: {sentence(message)}.", step, about)
    if message := container.labels.get(_LABEL + reasons.UNLIKE_DOCKER):
        step = Next("Check that the service works without what is missing", line)
        yield warning(reasons.UNLIKE_DOCKER, f"Container {container.name}: {sentence(message)}.", step, about)
