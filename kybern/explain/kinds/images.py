"""Why an image cannot be pulled, from the words of Docker, containerd and the agent."""

from __future__ import annotations

import contextlib
import re
import shlex

from kybern.api.types import Container
from kybern.explain.formatting import kubectl, sentence
from kybern.explain.model import Finding, Next, Ref
from kybern.explain.owners import edit, set_in
from kybern.images import references

_UNTRUSTED = re.compile(r"x509: |certificate verify failed|failed to verify certificate")
_OTHER_CERTIFICATE = re.compile(r"expired|not yet valid|valid for|mismatch|SANs|Common Name")
_CERTIFICATE_HOST = re.compile(r"https://(?P<host>[\w.:\[\]-]+?)(?::443)?: certificate verify failed")
# A status code stands alone: the same digits occur in ports and digests.
_DENIED = re.compile(
    r"unauthorized|denied|no basic auth|authentication required|forbidden|authorization failed|(?<!\S)40[13](?!\w)",
    re.IGNORECASE,
)
_CLUSTER_LOGIN = re.compile(r"with the cluster's login in Secret kube-system/(?P<name>[a-z0-9.-]+)")
_ABSENT = re.compile(r"manifest unknown|not found|does not exist|no such image|name unknown", re.IGNORECASE)
_AWAY = re.compile(r"refused|timeout|timed out|no such host|unreachable|lookup|dial|no route|TLS|EOF", re.IGNORECASE)
# A mirror need not have every image; the registry's own answer follows.
_NOT_MIRRORED = re.compile(r"mirror \S+: not found[^;]*; ")
_LOGIN = "--docker-username=USER --docker-password=PASSWORD"
_MAX_MESSAGE_LENGTH = 4000


def image_problem(spec: Container, reason: str, message: str, where: Ref) -> Finding:
    """The cause behind a container's waiting reason and message."""
    image = spec.image
    change = set_in(where, "Use an image that exists", "image", f"{spec.name}=IMAGE:TAG")
    if reason == "InvalidImageName":
        return Finding("ImageNameInvalid", f"{image!r} is not a valid image name.", change)
    if reason == "ErrImageNeverPull":
        cause = f"Image {image} is not on the node, and imagePullPolicy Never forbids pulling it."
        return Finding("ImageNotOnNode", cause, edit(where, "Set imagePullPolicy to IfNotPresent"))
    said = _NOT_MIRRORED.sub("", (message.rpartition("ErrImagePull: ")[2] or message)[:_MAX_MESSAGE_LENGTH])
    why = sentence(said)
    if finding := _of_the_cluster(image, said) or _certificate(image, said):
        return finding
    if _DENIED.search(said):
        return _denied(image, said, why, where)
    if _ABSENT.search(said):
        return Finding("ImageMissing", f"Image {image} does not exist in its registry: {why}.{_or_push(image)}", change)
    if _AWAY.search(said) or reason == "RegistryUnavailable":
        cause = f"The registry of image {image} cannot be reached from the node: {why}.{_or_push(image)}"
        step = "On the node, try the pull by hand (with crictl if it has no Docker)"
        return Finding("RegistryUnreachable", cause, Next(step, f"docker pull {shlex.quote(image)}"))
    return Finding("ImageNotPulled", f"Image {image} cannot be pulled: {why}.", change)


def _of_the_cluster(image: str, said: str) -> Finding | None:
    why, push = sentence(said), f"kybern image push {shlex.quote(image)}"
    if "the masters cannot tell" in said:
        return Finding("ImageNotResolved", f"Image {image} waits: {why}.", Next("Look at the masters", "kybern status"))
    if "the pushed image is for" in said:
        step = Next("Build it for this node's platform, and push it again", push)
        return Finding("ImagePlatformMissing", f"Image {image} cannot run on the node: {why}.", step)
    if "of the pushed image" in said:
        step = Next("Bring back the nodes that store it, or push it again", push)
        return Finding("PushedImageUnavailable", f"Image {image} cannot be fetched: {why}.", step)
    if "the setting registries is wrong" in said:
        step = Next("Create the Secret, or correct its name in the setting", "kybern config get registries")
        return Finding("RegistrySettingWrong", f"Image {image} cannot be pulled: {why}.", step)
    return None


def _certificate(image: str, said: str) -> Finding | None:
    if (found := _UNTRUSTED.search(said)) is None:
        return None
    named = _CERTIFICATE_HOST.search(said)
    host, detail = named["host"] if named else _registry(image), sentence(said[found.start() :].partition("; ")[0])
    if _OTHER_CERTIFICATE.search(detail):
        cause = f"The certificate of the registry {host} is not valid for its name or for this time: {detail}."
        return Finding("RegistryCertificateInvalid", cause, Next("Renew the certificate, or set the node's clock", ""))
    cause = f"The node does not trust the CA of the registry {host}, so no login was sent: {detail}."
    secret = kubectl("kube-system", "create", "secret", "generic", "NAME", "--from-file=ca.crt=FILE")
    setting = shlex.quote(f"registries.{host}.ca_secret=NAME")
    step = Next("Give the cluster the CA that signed its certificate", f"{secret} && kybern config set {setting}")
    return Finding("RegistryCAUntrusted", cause, step)


def _denied(image: str, said: str, why: str, where: Ref) -> Finding:
    server = f"--docker-server={_registry(image)}"
    refused = f"The registry refuses the login for image {image}: the password is wrong, or gives no access: {why}."
    own, shared = "with a pull secret of the pod" in said, _CLUSTER_LOGIN.search(said)
    if own or shared:
        namespace, name = ("kube-system", shared["name"]) if shared and not own else (where.namespace, "NAME")
        line = kubectl(namespace, "create", "secret", "docker-registry", name, server)
        step = Next("Correct the login", f"{line} {_LOGIN} --dry-run=client -o yaml | kubectl replace -f -")
        return Finding("RegistryLoginRefused", refused, step)
    cause = f"The registry does not let the cluster read image {image}, or there is no such image: {why}."
    line = kubectl(where.namespace, "create", "secret", "docker-registry", "NAME", server)
    step = Next("Create a Secret with credentials and add it to imagePullSecrets", f"{line} {_LOGIN}")
    return Finding("ImageDenied", cause + _or_push(image), step)


def _registry(image: str) -> str:
    with contextlib.suppress(ValueError):
        return references.parse(image).domain
    return "REGISTRY"


def _or_push(image: str) -> str:
    """A name without a registry is often that of an image which was built locally."""
    is_local = _registry(image) == references.DEFAULT_DOMAIN and not image.startswith("docker.io/") and "@" not in image
    return f" If you built it yourself, `kybern image push {image}` sends it to the cluster." if is_local else ""
