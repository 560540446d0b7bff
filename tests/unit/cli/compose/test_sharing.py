"""Storage other than claims: network shares, and the folders that a global service has on each node."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from cli.compose.convert.converted import ConvertedProject
from cli.compose.convert.service.pod_builder import ConvertOptions
from cli.compose.draft.options import Consent
from cli.compose.mounted import Mounted, locations_of
from cli.compose.notes import Weight
from cli.compose.plan.guards.claim_changes import judge
from kybern.claims.whereabouts import Facts
from tests.unit.cli.compose.converted import converted, of_kind, texts

GLOBAL = {"deploy": {"mode": "global"}}
SMB = {"type": "cifs", "device": "//nas/media", "o": "username=u,password=p,,q,vers=3.0,ro"}


def project(folder: Path, mount: str, volume: object = None, more: Any = (), **settings: Any) -> ConvertedProject:
    file = {"services": {"app": {"image": "a", "volumes": [mount], **dict(more)}}, "volumes": {"v": volume}}
    return converted(folder, json.dumps(file), ConvertOptions(**settings))


def pod(result: ConvertedProject) -> Any:
    return result.workloads[0].document["spec"]["template"]["spec"]


def test_an_smb_share_is_mounted_with_its_password_in_a_secret(tmp_path: Path) -> None:
    result = project(tmp_path, "v:/v", {"driver_opts": SMB})
    source = pod(result)["volumes"][0]["csi"]
    assert source["volumeAttributes"] == {"source": "//nas/media", "mountOptions": "vers=3.0,ro"}
    secret = of_kind(result, "Secret")[source["nodePublishSecretRef"]["name"]]
    assert secret["data"] == {"username": "dQ==", "password": "cCxx"}
    assert pod(result)["containers"][0]["volumeMounts"][0]["readOnly"] is True
    assert result.notes == []


@pytest.mark.parametrize(
    "volume",
    [
        {"driver": "rclone"},
        {"driver_opts": {"type": "ext4", "device": "/dev/sdb1"}},
        {"driver_opts": {"type": "nfs", "device": ":/export"}},
        {"driver_opts": SMB | {"o": "credentials=/root/.smb"}},
        {"driver_opts": SMB | {"o": "password=half,hidden"}},
    ],
)
def test_an_unknown_volume_stops_the_apply_unless_it_has_a_class_or_a_claim(tmp_path: Path, volume: Any) -> None:
    (problem,) = texts(project(tmp_path, "v:/v", volume), Weight.BLOCKS)
    assert "x-kybern: {class: NAME}" in problem
    assert "hidden" not in problem
    chosen = project(tmp_path, "v:/v", volume | {"x-kybern": {"class": "local"}})
    earlier = project(tmp_path, "v:/v", volume, mounted=Mounted({"v": "10Gi"}))
    for result in (chosen, earlier):
        assert pod(result)["volumes"][0]["persistentVolumeClaim"] == {"claimName": "v"}
        assert texts(result, Weight.BLOCKS) == []


@pytest.mark.parametrize(
    ("mount", "chosen", "path"),
    [
        ("v:/v", {}, "/var/lib/kybern-compose/shop/shop-v"),
        ("/proc:/v:ro", {}, "/proc"),
        ("/srv/x:/v", {"/srv/x": "*:/x"}, "/x"),
    ],
)
def test_a_global_service_gets_each_nodes_own(tmp_path: Path, mount: str, chosen: dict[str, str], path: str) -> None:
    result = project(tmp_path, mount, more=GLOBAL, chosen=chosen)
    assert pod(result)["volumes"][0]["hostPath"]["path"] == path
    assert "nodeSelector" not in pod(result)
    assert all(note.harmless for note in result.notes)


def test_a_global_service_neither_leaves_its_data_nor_gets_one_node_unasked(tmp_path: Path) -> None:
    earlier = project(tmp_path, "v:/v", more=GLOBAL, mounted=Mounted({"v": "10Gi"}, present=frozenset("v")))
    assert pod(earlier)["volumes"][0]["persistentVolumeClaim"] == {"claimName": "v"}
    assert [(note.weight, note.harmless) for note in earlier.notes] == [(Weight.DIFFERENCE, True)]
    assert "--mount './data=*:/PATH'" in texts(project(tmp_path, "./data:/v", more=GLOBAL), Weight.BLOCKS)[0]
    assert texts(project(tmp_path, "/srv/x:/v", chosen={"/srv/x": "*:/x"}), Weight.BLOCKS)
    mounted = Mounted(services=locations_of(project(tmp_path, "v:/v", more=GLOBAL).workloads[0].document))
    replicated = project(tmp_path, "v:/v", mounted=mounted)
    verdict = judge(replicated, mounted, Facts("shop"), (), removed=(), consent=Consent())
    assert [note.weight for note in verdict.notes] == [Weight.BLOCKS]


@pytest.mark.parametrize(
    ("mount", "volume", "more"),
    [("v:/v", None, GLOBAL), ("./data:/v", None, GLOBAL), ("v:/v", {"driver": "local-persist"}, {})],
)
def test_a_claim_that_an_earlier_release_has_made_stays(tmp_path: Path, mount: str, volume: Any, more: Any) -> None:
    claim = "v" if mount.startswith("v") else "folder-data"
    template = {"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": claim}}]}
    earlier = project(tmp_path, "v:/v").workloads[0].document
    earlier["spec"]["template"]["spec"] |= template
    mounted = Mounted({claim: "10Gi"}, locations_of(earlier), present=frozenset([claim]))
    result = project(tmp_path, mount, volume, more, mounted=mounted)
    assert [each["persistentVolumeClaim"]["claimName"] for each in pod(result)["volumes"]] == [claim]
    assert texts(result, Weight.BLOCKS) == []


@pytest.mark.parametrize(
    ("file", "rule", "is_written"),
    [(".", "conf/site", True), (".", "/conf/*.pem", True), ("conf", "site", True), (".", "*.log\nconfig/x", False)],
)
def test_a_fresh_clones_folder_is_writable_if_git_expects_files_there(
    tmp_path: Path, file: str, rule: str, is_written: bool
) -> None:
    (tmp_path / "conf").mkdir()
    (tmp_path / "conf/site.template").write_text("x")
    (tmp_path / file / ".gitignore").write_text(f"# a comment\n\n{rule}\n")
    for words in (["init", "-q"], ["add", "-A"]):
        subprocess.run(["git", *words], cwd=tmp_path, check=True)
    assert ("persistentVolumeClaim" in pod(project(tmp_path, "./conf:/conf"))["volumes"][0]) is is_written
