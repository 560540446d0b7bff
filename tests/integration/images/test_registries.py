"""Which mirrors and logins a node tries, with the settings and Secrets of a real API server."""

import base64
import json

import pytest

from kybern.api.resources import SECRETS
from kybern.config.models import Cluster, ImageRegistry
from node.agent.images.cluster import ClusterImages
from node.runtime.fake.runtime import FakeRuntime
from node.runtime.interface import ContainerRuntimeError
from tests.proxies import set_environment_file


async def attempts(world, image, own=None, runtime_says="no", **registries):
    """Where a pull goes and with whose login, if everybody refuses; and its error."""
    tried = []

    async def relay(endpoint, login, _):
        tried.append((endpoint.url, login and login["username"]))
        raise ContainerRuntimeError("no")

    async def pull_image(_, login):
        tried.append(("runtime", login and login["username"]))
        raise ContainerRuntimeError(runtime_says)

    world.server.settings.set(Cluster(registries=registries))
    runtime = FakeRuntime(world.clock)
    cluster = ClusterImages(world.grpc("node"), runtime, world.blobs["n1"])
    vars(cluster)["_relay"], vars(runtime)["pull_image"] = relay, pull_image
    with pytest.raises(ContainerRuntimeError) as failure:
        await cluster.pull(image, own and {"username": own})
    return tried, str(failure.value)


async def test_mirrors_come_first_and_each_host_gets_only_its_own_login(world):
    auths = {host: {"username": host, "password": "p"} for host in ("m.example", "https://index.docker.io/v1/")}
    data = {".dockerconfigjson": base64.b64encode(json.dumps({"auths": auths}).encode()).decode()}
    secret = {"metadata": {"name": "login"}, "type": "kubernetes.io/dockerconfigjson", "data": data}
    await world.client.create(SECRETS, secret, "kube-system")
    settings = {
        "docker.io": ImageRegistry(["https://m.example/hub/", "http://open.example"], pull_secret="login"),
        "m.example": ImageRegistry(pull_secret="login"),
        "*": ImageRegistry(["https://all.example"]),
    }
    assert (await attempts(world, "busybox", "pod", **settings))[0] == [
        ("https://m.example/hub", "m.example"),
        ("http://open.example", None),
        ("runtime", "pod"),
        ("runtime", "https://index.docker.io/v1/"),
    ]
    assert (await attempts(world, "quay.io/a", **settings))[0] == [("https://all.example", None), ("runtime", None)]
    assert await attempts(world, "busybox") == ([("runtime", None)], "no")
    for key in ("ca_secret", "pull_secret"):
        _, error = await attempts(world, "r.io/a", **{"r.io": ImageRegistry(**{key: "gone"})})  # type: ignore[arg-type]
        assert f"{key}: there is no Secret kube-system/gone" in error


async def test_the_agent_pulls_through_the_proxy_what_the_runtime_cannot_reach(world, monkeypatch, tmp_path):
    set_environment_file(monkeypatch, tmp_path, "https_proxy=http://proxy.example\nno_proxy=near.example")
    unreachable = "dial tcp: i/o timeout"
    tried, error = await attempts(world, "far.example/web", "pod", unreachable)
    assert tried == [("runtime", "pod"), ("https://far.example", "pod")]
    assert error == f"{unreachable}; through the proxy: no"
    assert (await attempts(world, "far.example/web", "pod", "denied"))[0] == [("runtime", "pod")]
    assert (await attempts(world, "near.example/web", "pod", unreachable))[0] == [("runtime", "pod")]
