"""Turns the setting `registries` into what a node needs for a pull. Reads Secrets in kube-system."""

from __future__ import annotations

import base64
import ssl
from collections.abc import Mapping

from kybern.api import resources, wellknown
from kybern.api.types import Secret
from kybern.api.types.base import decode
from kybern.config.models import ImageRegistry
from kybern.config.rules.registries import ANY_REGISTRY
from kybern.pb.v1 import images_pb2 as pb
from kybern.tls_client import context_trusting
from master.storage.lookup import Lookup

_NAMESPACE = "kube-system"
_LOGIN_TYPES = (wellknown.SECRET_TYPE_DOCKER_CONFIG_JSON, wellknown.SECRET_TYPE_DOCKERCFG)
_DOCKER_HUB = "registry-1.docker.io"


async def endpoints_of(
    host: str, settings: Mapping[str, ImageRegistry], lookup: Lookup
) -> pb.RegistryEndpointsResponse:
    """The mirrors of a registry and the registry itself, each with its own CA and login.

    Raises:
        StatusError: when the store does not answer.
    """
    unset = ImageRegistry()
    own = settings.get(host.lower(), unset)
    mirrors = [
        await _endpoint(url, settings.get(url.split("/")[2], unset), lookup)
        for url in own.mirrors or settings.get(ANY_REGISTRY, unset).mirrors
    ]
    registry = await _endpoint(f"https://{_DOCKER_HUB if host == 'docker.io' else host}", own, lookup)
    return pb.RegistryEndpointsResponse(mirrors=mirrors, registry=registry)


async def _endpoint(url: str, registry: ImageRegistry, lookup: Lookup) -> pb.RegistryEndpoint:
    endpoint = pb.RegistryEndpoint(url=url.rstrip("/"))
    if name := registry.pull_secret:
        entry = await lookup.get(resources.SECRETS, _NAMESPACE, name)
        if entry is not None and decode(entry.raw, Secret).type in _LOGIN_TYPES:
            endpoint.pull_secret = entry.raw
        else:
            endpoint.problem = f"pull_secret: there is no Secret {_NAMESPACE}/{name} of type {_LOGIN_TYPES[0]}"
    if name := registry.ca_secret:
        entry = await lookup.get(resources.SECRETS, _NAMESPACE, name)
        try:
            ca = base64.b64decode(decode(entry.raw, Secret).data.get("ca.crt", "")).decode() if entry else ""
            # An empty text would stand for the host's CAs.
            context_trusting(ca or "none")
            endpoint.ca = ca
        except (ValueError, TypeError, ssl.SSLError):
            endpoint.problem = f"ca_secret: there is no Secret {_NAMESPACE}/{name} with PEM certificates in ca.crt"
    return endpoint
