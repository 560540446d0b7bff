"""A namespace whose pod writes to two claims, and what the test knows of it."""

from __future__ import annotations

import json
import random
from pathlib import Path

from tests.fault.backups import contents
from tests.lab.cluster.clusters import Cluster

CLAIMS = ("one-db-0", "two-db-0")
_PREFIX = "backup.kybern.io/"
# Each namespace is consistent in another way; `refusing` is not, and must be told so.
ANNOTATIONS = {
    "paused": {f"{_PREFIX}pause": "true"},
    "locked": {
        f"{_PREFIX}pre-hook": "rm -f /still; touch /lock; until test -e /still; do sleep 0.1; done",
        f"{_PREFIX}post-hook": "rm -f /lock",
    },
    "plain": {},
    "refusing": {f"{_PREFIX}pause": "false"},
}
# It records what it finds at its start, and evens out the counters that its predecessor has left.
_SCRIPT = f"""
for v in /one /two; do
  test -s $v/{contents.BLOB} && printf full- || printf empty-
  test -e $v/{contents.MARKER} && printf 'old ' || printf 'new '
done >/found; echo $(cat /found) >>/witness/$NAMESPACE
for v in /one /two; do
  cd $v; touch {" ".join(contents.COUNTERS)}; least=$(stat -c %s {" ".join(contents.COUNTERS)} | sort -n | head -n 1)
  for f in {" ".join(reversed(contents.COUNTERS))}; do truncate -s $least $f; done
done
while sleep 0.1; do
  if test -e /lock; then : >/still; continue; fi
  for v in /one /two; do for f in {" ".join(contents.COUNTERS)}; do echo >>$v/$f; done; done
done
"""


class Tenant:
    def __init__(self, cluster: Cluster, name: str, witness: Path) -> None:
        self._cluster, self.name, self._witness = cluster, name, witness / name
        # For each claim, the blobs that it has had, the present one last.
        self.blobs: dict[str, list[str]] = {claim: [] for claim in CLAIMS}
        self.folders: dict[str, Path] = {}
        self.nodes: dict[str, str] = {}

    def create(self) -> None:
        names = [claim.removesuffix("-db-0") for claim in CLAIMS]
        container = {
            "name": "db", "image": "kybern/busybox:1", "command": ["sh", "-c", _SCRIPT],
            "env": [{"name": "NAMESPACE", "value": self.name}],
            "volumeMounts": [{"name": name, "mountPath": f"/{name}"} for name in (*names, "witness")],
        }  # fmt: skip
        witness = {"name": "witness", "hostPath": {"path": str(self._witness.parent)}}
        pod = {"terminationGracePeriodSeconds": 1, "containers": [container], "volumes": [witness]}
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "100Mi"}}}
        spec = {
            "selector": {"matchLabels": {"app": "db"}},
            "template": {"metadata": {"labels": {"app": "db"}, "annotations": ANNOTATIONS[self.name]}, "spec": pod},
            "volumeClaimTemplates": [{"metadata": {"name": name}, "spec": claim} for name in names],
        }
        self._cluster.kubectl("create", "namespace", self.name)
        workload = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": spec}
        self._cluster.kubectl("-n", self.name, "apply", "-f", "-", stdin=json.dumps(workload))

    def is_quiet(self) -> bool:
        """Whether nothing is asked of its claims any more. Notes where their data is."""
        items = self._cluster.get("-n", self.name, "pvc,pv")["items"]
        claims = {item["metadata"]["name"]: item for item in items if item["kind"] == "PersistentVolumeClaim"}
        volumes = {item["metadata"]["name"]: item for item in items if item["kind"] == "PersistentVolume"}
        assert set(claims) == set(CLAIMS)
        for name, claim in claims.items():
            volume = volumes.get(claim["spec"].get("volumeName"))
            assert volume
            busy = {f"{_PREFIX}request", f"{_PREFIX}transfer", "kybern.io/volume-hold"}
            assert not busy & {*claim["metadata"].get("annotations", ()), *volume["metadata"].get("annotations", ())}
            term = volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0]
            self.nodes[name] = term["matchExpressions"][0]["values"][0]
            directory = Path(volume["spec"]["local"]["path"]).name
            self.folders[name] = self._cluster.lab.folder / "volumes" / self.nodes[name] / directory
        return True

    def is_in_transfer(self) -> bool:
        """Whether the volumes of all its claims name the directory that is to replace theirs."""
        volumes = (v for v in self._cluster.get("pv")["items"] if v["spec"]["claimRef"]["namespace"] == self.name)
        return all(f"{_PREFIX}transfer" in volume["metadata"].get("annotations", ()) for volume in volumes)

    def counters(self) -> list[int]:
        files = [folder / contents.COUNTERS[-1] for folder in self.folders.values()]
        return [file.stat().st_size if file.exists() else -1 for file in files]

    def change(self, rng: random.Random) -> None:
        for claim, folder in self.folders.items():
            contents.write_blob(folder, rng)
            self.blobs[claim].append(contents.blob_of(folder))

    def mark(self, *, present: bool) -> None:
        for folder in self.folders.values():
            if present:
                (folder / contents.MARKER).touch()
            else:
                (folder / contents.MARKER).unlink(missing_ok=True)

    def take_starts(self) -> list[str]:
        """What its containers have found at their starts since the last call."""
        starts = self._witness.read_text().splitlines() if self._witness.exists() else []
        self._witness.unlink(missing_ok=True)
        return starts
