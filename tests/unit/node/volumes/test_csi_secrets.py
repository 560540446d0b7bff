"""The Secrets, tokens and options that a CSI driver is given."""

from __future__ import annotations

import base64
import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from kybern.api import resources
from node.agent.api_sources import ApiSources
from node.volumes import csi
from node.volumes.interface import Token
from tests.unit.node.volumes.csi_volumes import DISK, Volumes, pod

TOKENS = "csi.storage.k8s.io/serviceAccount.tokens"


def with_secrets(root: Path) -> Volumes:
    volumes = Volumes(root)
    for name in ("publish", "expand"):
        data = {"for": base64.b64encode(name.encode()).decode()}
        volumes.client.put(resources.SECRETS, {"metadata": {"name": name, "namespace": "default"}, "data": data})
    return volumes


async def test_each_call_gets_the_secret_that_the_volume_names_for_it(tmp_path: Path) -> None:
    volumes = with_secrets(tmp_path)
    source = {
        "driver": "disks", "volumeHandle": "disk-1",
        "nodePublishSecretRef": {"namespace": "default", "name": "publish"},
        "nodeExpandSecretRef": {"namespace": "default", "name": "expand"},
    }  # fmt: skip
    disk = csi.of_persistent("pv", {"csi": source}, read_only=False)
    await volumes.set_up(pod("a"), disk)
    await volumes.expand(pod("a"), disk, 1 << 30)
    given = {method: request.secrets.get("for") for method, request in volumes.requests.items()}
    assert given == {"NodeStageVolume": None, "NodePublishVolume": "publish", "NodeExpandVolume": "expand"}


async def test_an_inline_volume_names_a_secret_of_its_pods_namespace(tmp_path: Path) -> None:
    volumes = with_secrets(tmp_path)
    volumes.objects["csidrivers"] = {"spec": {"volumeLifecycleModes": ["Ephemeral"]}}
    user = pod("a", volumes=[{"name": "v", "csi": {"driver": "disks", "nodePublishSecretRef": {"name": "publish"}}}])
    await volumes.set_up(user, csi.of_pod(user, user.spec.volumes[0]))
    assert dict(volumes.requests["NodePublishVolume"].secrets) == {"for": "publish"}


@pytest.mark.parametrize("in_secrets", [False, True])
async def test_tokens_go_where_the_driver_wants_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, in_secrets: bool
) -> None:
    async def token(_self: Any, _pod: Any, audience: str, seconds: int) -> Token:
        return Token(f"{audience} for {seconds}", datetime(2030, 1, 1, tzinfo=UTC))

    monkeypatch.setattr(ApiSources, "token", token)
    volumes = Volumes(tmp_path)
    requests = [{"audience": "vault", "expirationSeconds": 700}]
    volumes.objects["csidrivers"] = {"spec": {"tokenRequests": requests, "serviceAccountTokenInSecrets": in_secrets}}
    await volumes.set_up(pod("a"), DISK)
    request = volumes.requests["NodePublishVolume"]
    assert (TOKENS in request.secrets, TOKENS in request.volume_context) == (in_secrets, not in_secrets)
    tokens = json.loads({**request.secrets, **request.volume_context}[TOKENS])
    assert tokens == {"vault": {"token": "vault for 700", "expirationTimestamp": "2030-01-01T00:00:00Z"}}


def test_both_kinds_of_volumes_pass_on_their_file_system_and_read_only() -> None:
    source = {"driver": "disks", "fsType": "xfs", "readOnly": True}
    user = pod("a", volumes=[{"name": "v", "csi": source}])
    persistent = csi.of_persistent("pv", {"csi": {**source, "volumeHandle": "1"}}, read_only=False)
    for volume in (persistent, csi.of_pod(user, user.spec.volumes[0])):
        assert (csi.capability(volume).mount.fs_type, volume.read_only) == ("xfs", True)
