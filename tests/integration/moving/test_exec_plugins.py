"""A kubeconfig gets its credentials from a program, as those of EKS and GKE do."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import yaml

from kybern.api import resources
from kybern.api.errors import StatusError
from kybern.client.kubeconfig import KubeconfigError, read_access
from kybern.client.objects import ObjectsClient
from tests.integration.control.served import ServedWorld, serving
from tests.integration.rest.serving import serve
from tests.integration.ui.cluster import token

VERSION = "client.authentication.k8s.io/v1beta1"
PAST = {"expirationTimestamp": "2001-01-01T00:00:00Z"}


def kubeconfig_in(folder: Path, cluster: object, **fields: object) -> Path:
    """Its plugin notes each run in the file `runs`, and prints the file `answer`."""
    (plugin := folder / "plugin").write_text('#!/bin/sh\ncd "$PLACE"; echo "$KUBERNETES_EXEC_INFO" >>runs; cat "$1"\n')
    plugin.chmod(0o755)
    variables = [{"name": "PLACE", "value": str(folder)}]
    user = {"exec": {"apiVersion": VERSION, "command": "./plugin", "args": ["answer"], "env": variables} | fields}
    config = {
        "clusters": [{"name": "c", "cluster": cluster}], "users": [{"name": "u", "user": user}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}], "current-context": "c",
    }  # fmt: skip
    (path := folder / "with-plugin").write_text(yaml.safe_dump(config))
    return path


def answer(folder: Path, **status: str) -> None:
    (folder / "answer").write_text(json.dumps({"apiVersion": VERSION, "kind": "ExecCredential", "status": status}))


def runs(folder: Path) -> list[str]:
    return (folder / "runs").read_text().splitlines()


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[tuple[ServedWorld, Path]]:
    """An API server, and the administrator's kubeconfig."""
    async with (
        serving(nodes=0) as world,
        serve(world.server.handlers, world.server.authenticator, tmp_path, client=world.client) as rest,
    ):
        yield world, rest.kubeconfig()


async def test_a_credential_is_kept_until_it_expires_or_is_refused(
    cluster: tuple[ServedWorld, Path], tmp_path: Path
) -> None:
    world, own = cluster
    admin, good = read_access([own]), await token(world, "reader", "cluster-admin")
    entry = yaml.safe_load(own.read_text())["clusters"][0]["cluster"]
    answer(tmp_path, token="revoked")
    api = ObjectsClient(read_access([kubeconfig_in(tmp_path, entry, provideClusterInfo=True)]))
    assert json.loads(runs(tmp_path)[0])["spec"]["cluster"]["server"] == admin.server
    with pytest.raises(StatusError, match="Unauthorized"):
        await api.list(resources.SECRETS)
    answer(tmp_path, token=good, **PAST)
    await api.list(resources.SECRETS)
    answer(tmp_path)
    with pytest.raises(StatusError, match="exec plugin gives no new credential"):
        await api.list(resources.SECRETS)
    answer(tmp_path, clientCertificateData=admin.certificate.decode(), clientKeyData=admin.key.decode())
    for _ in range(3):
        await api.list(resources.SECRETS)
    assert len(runs(tmp_path)) == 5


@pytest.mark.parametrize(
    ("fields", "printed", "problem"),
    [
        ({"command": "./absent", "installHint": "Install\nit."}, "", "cannot run ./absent: No such file.*Install it"),
        ({"args": ["absent"]}, "", "has failed with exit code 1"),
        ({"apiVersion": "v0"}, "", "apiVersion"),
        ({"interactiveMode": "Always"}, "", "needs a terminal"),
        ({}, "hunter2", "has not printed a valid ExecCredential$"),
    ],
)
def test_a_plugin_that_gives_no_credential_is_named(
    tmp_path: Path, fields: dict[str, object], printed: str, problem: str
) -> None:
    (tmp_path / "answer").write_text(printed)
    with pytest.raises(KubeconfigError, match=f"user u: exec: .*{problem}"):
        read_access([kubeconfig_in(tmp_path, {"server": "https://127.0.0.1:1"}, **fields)])
