"""Why an image cannot be pulled: the fault that its node reports, in words."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from functools import partial

from kybern import reasons
from kybern.api.records.nodes import pull_faults
from kybern.api.records.nodes.pull_faults import PullFault
from kybern.api.syntax.counts import parse_count
from kybern.api.types import Container, Event
from kybern.findings import IMAGE, REGISTRY, Finding, Next, Ref
from kybern.formatting import argument, command_line, kubectl, sentence
from kybern.images import references
from master.explain import faults_in_messages
from master.explain.owners import edit, set_in

_LOGIN = "--docker-username=USER --docker-password=PASSWORD"
_NODE_PORTS = range(30000, 32768)


def image_problem(
    spec: Container, reason: str, message: str, where: Ref, events: Sequence[Event] = (), runtime: str = ""
) -> Finding:
    """The cause behind a container's waiting reason and message.

    `events` are the container's, the latest first. `runtime` is the name of its node's runtime, if that is known.
    """
    image = spec.image
    change = set_in(where, "Use an image that exists", "image", f"{spec.name}=IMAGE:TAG")
    if reason == "InvalidImageName":
        return Finding(reasons.IMAGE_NAME_INVALID, f"{image!r} is not a valid image name.", change)
    if reason == "ErrImageNeverPull":
        cause = f"Image {image} is not on the node, and imagePullPolicy Never forbids pulling it."
        return Finding(reasons.IMAGE_NOT_ON_NODE, cause, edit(where, "Set imagePullPolicy to IfNotPresent"))
    said = message.rpartition("ErrImagePull: ")[2] or message
    fault, why = _reported(events, message) or faults_in_messages.pull_fault(reason, said), sentence(said)
    if fault.reason == "Missing":
        return Finding(
            reasons.IMAGE_MISSING, f"Image {image} does not exist in its registry: {why}.{_or_push(image)}", change
        )
    if fault.reason == "PlatformMissing":
        step = Next("Use an image that is built for the node's platform", change.command)
        return Finding(reasons.IMAGE_PLATFORM_MISSING, f"Image {image} cannot run on the node: {why}.", step)
    by_hand = _by_hand(image, runtime)
    for explain in (_of_pushed, partial(_of_registry, by_hand=by_hand), _of_login):
        if finding := explain(fault, image, why, where.namespace):
            return finding
    return Finding(reasons.IMAGE_NOT_PULLED, f"Image {image} cannot be pulled: {why}.", by_hand)


def _reported(events: Sequence[Event], message: str) -> PullFault | None:
    """An event may be about an earlier failure: then its error is not the one in the status."""
    for event in events:
        if event.message.partition('": ')[2][:200] in message and (
            fault := pull_faults.fault_of(event.metadata.annotations)
        ):
            return fault
    return None


def _of_pushed(fault: PullFault, image: str, why: str, namespace: str) -> Finding | None:
    push, about = command_line("kybern", "image", "push", argument(image)), Ref(IMAGE, image, namespace)
    if fault.reason == "NotResolved":
        step = Next("Look at the masters", "kybern status")
        return Finding(
            reasons.IMAGE_NOT_RESOLVED, f"Image {image} waits: {why}.", step, Ref(REGISTRY, "cluster", namespace)
        )
    if fault.reason == "PushedPlatformMissing":
        step = Next("Build the image for this node's platform, and push it again", push)
        return Finding(reasons.IMAGE_PLATFORM_MISSING, f"Image {image} cannot run on the node: {why}.", step, about)
    if fault.reason == "PushedUnavailable":
        step = Next("Bring back the nodes that store the image, or push it again", push)
        return Finding(reasons.PUSHED_IMAGE_UNAVAILABLE, f"Image {image} cannot be fetched: {why}.", step, about)
    return None


def _of_registry(fault: PullFault, image: str, why: str, namespace: str, *, by_hand: Next) -> Finding | None:
    host = fault.host or _registry(image)
    about = Ref(REGISTRY, host, namespace)
    match fault.reason:
        case "SettingWrong":
            step = Next("Create the Secret, or correct its name in the setting", "kybern config get registries")
            return Finding(reasons.REGISTRY_SETTING_WRONG, f"Image {image} cannot be pulled: {why}.", step, about)
        case "CertificateInvalid":
            cause = f"The certificate of the registry {host} is not valid for its name or for this time: {why}."
            step = Next(
                "Renew the certificate, or set the node's clock. To try again on the node", by_hand.command, "NODE"
            )
            return Finding(reasons.REGISTRY_CERTIFICATE_INVALID, cause, step, about)
        case "CAUntrusted":
            cause = f"The node does not trust the CA of the registry {host}, so no login was sent: {why}."
            secret = kubectl("kube-system", "create", "secret", "generic", "NAME", "--from-file=ca.crt=FILE")
            line = f"{secret} && {_configure(host, 'ca_secret=NAME')}"
            return Finding(
                reasons.REGISTRY_CA_UNTRUSTED,
                cause,
                Next("Give the cluster the CA that signed the registry's certificate", line),
                about,
            )
        case "WithoutTLS":
            step = Next(
                "Give the registry a certificate, or allow plain HTTP",
                _configure(host, f"mirrors=http://{argument(host)}"),
            )
            return Finding(
                reasons.REGISTRY_WITHOUT_TLS, f"The registry {host} answers without TLS: {why}.", step, about
            )
        case "RateLimited":
            step = Next(
                "Wait, or give the cluster a login or a mirror for the registry", _configure(host, "mirrors=URL")
            )
            return Finding(
                reasons.REGISTRY_RATE_LIMITED, f"The registry {host} allows no more pulls: {why}.", step, about
            )
        case "Unreachable" if port := _node_port_on_localhost(host):
            cause = f"Image {image} cannot be pulled, and node ports do not answer on localhost: {why}."
            text = f"If the registry is a Service with the node port {port}, name a node's address as its mirror"
            step = Next(text, _configure(host, f"mirrors=http://NODE_ADDRESS:{port}"))
            return Finding(reasons.REGISTRY_UNREACHABLE, cause, step, about)
        case "Unreachable":
            cause = f"The registry of image {image} is down, or cannot be reached from the node: {why}."
            return Finding(reasons.REGISTRY_UNREACHABLE, cause + _or_push(image), by_hand, about)
    return None


def _node_port_on_localhost(host: str) -> int:
    """The port of a registry on loopback, if that is in the usual range of node ports; 0 for any other registry."""
    name, _, port = host.rpartition(":")
    number = parse_count(port)
    return number if name in ("localhost", "127.0.0.1", "[::1]") and number in _NODE_PORTS else 0


def _of_login(fault: PullFault, image: str, why: str, namespace: str) -> Finding | None:
    host, name = fault.host or _registry(image), fault.secret or "NAME"
    home = "kube-system" if fault.of_cluster else namespace
    create, another = _create_login(home, name, host), _create_login(namespace, "NAME", host)
    # Unlike an update, this can change the Secret's type.
    correct = Next("Correct the login", f"{create} --dry-run=client -o yaml | kubectl replace --force -f -")
    about = Ref(REGISTRY, host, namespace) if fault.of_cluster else Ref("Secret", name, namespace)
    needs = f"Image {image} needs a login, and the pull secret {name}"
    match fault.reason:
        case "SecretMissing":
            cause = f"{needs} does not exist in namespace {home}."
            return Finding(
                reasons.SECRET_MISSING,
                cause,
                Next("Create the Secret, or fix its name in imagePullSecrets", create),
                about,
            )
        case "SecretUnreadable":
            return Finding(
                reasons.PULL_SECRET_UNUSABLE, f"{needs} has the wrong type or cannot be read.", correct, about
            )
        case "SecretUnrelated":
            cause = f"{needs} has none for {host}; or there is no such image."
            if fault.of_cluster:
                return Finding(reasons.IMAGE_DENIED, cause, correct, about)
            step = Next("Create a Secret with a login for the registry, and name it in imagePullSecrets", another)
            return Finding(reasons.IMAGE_DENIED, cause + _or_push(image), step)
        case "Denied" if fault.secret:
            cause = f"The registry refuses the login for image {image}: it is wrong, or gives no access: {why}."
            return Finding(
                reasons.REGISTRY_LOGIN_REFUSED, cause, correct, about if fault.of_cluster or name != "NAME" else None
            )
        case "Denied":
            cause = f"The registry does not let the cluster read image {image}, or there is no such image: {why}."
            step = Next("Create a Secret with credentials and add it to imagePullSecrets", another)
            return Finding(reasons.IMAGE_DENIED, cause + _or_push(image), step)
    return None


def _create_login(namespace: str, name: str, host: str) -> str:
    line = kubectl(namespace, "create", "secret", "docker-registry", argument(name), f"--docker-server={host}")
    return f"{line} {_LOGIN}"


def _configure(host: str, setting: str) -> str:
    return command_line("kybern", "config", "set", f"registries.{argument(host)}.{setting}")


def _by_hand(image: str, runtime: str) -> Next:
    """A pull with the runtime's own tool, since a node has no other."""
    if runtime == "containerd":
        # ctr takes only full names.
        with contextlib.suppress(ValueError):
            image = str(references.parse(image))
        line = command_line("ctr", "--namespace", "k8s.io", "images", "pull", argument(image))
    elif runtime == "cri-o":
        line = command_line("crictl", "pull", argument(image))
    else:
        line = command_line("docker", "pull", argument(image))
    text = "On the node, try the pull by hand" + ("" if runtime else " (with ctr if it has no Docker)")
    return Next(text, line, "NODE")


def _registry(image: str) -> str:
    with contextlib.suppress(ValueError):
        return references.parse(image).domain
    return "REGISTRY"


def _or_push(image: str) -> str:
    """A name without a registry is often that of an image which was built locally."""
    is_local = _registry(image) == references.DEFAULT_DOMAIN and not image.startswith("docker.io/") and "@" not in image
    hint = f" If you built it yourself, `kybern image push {argument(image)}` sends it to the cluster."
    return hint if is_local else ""
