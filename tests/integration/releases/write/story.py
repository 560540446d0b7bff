"""Uses a lab that runs a release, as a user would, and collects the files that the release has written."""

from __future__ import annotations

import base64
import json
import os
import shutil
import signal
import subprocess
from dataclasses import dataclass
from pathlib import Path

import yaml

from lab.cluster import daemons
from lab.cluster.state import Lab
from lab.environment import environment
from tests import image_archives
from tests.integration.releases.catalog import DESTINATION, HOME, LAYER, Format

_STOP_TIMEOUT = 60
_COMMAND_TIMEOUT = 900


@dataclass
class Story:
    """The lab has one master and one node. The release's commands are on the PATH."""

    lab: Lab
    formats: set[Format]
    output: Path

    def play(self) -> None:
        self._snapshot_often()
        if Format.ENCRYPTION in self.formats:
            self._encrypt()
        self._use()
        self._run_site()
        if Format.DEPLOY_HISTORY in self.formats:
            self._deploy_blog()
        if Format.MOVED_OUT_CLAIMS in self.formats:
            self._move_diary_out()
        self._stop("m1", "master")
        self._stop("n1", "node")
        self._collect_store()
        self._collect_files()
        if Format.REPLICATION in self.formats:
            self._shell('python "$HERE/without_lab.py" replication replication.json')
        if Format.CLUSTER_FILE in self.formats:
            self._shell('python "$HERE/without_lab.py" cluster-file machines.yaml')

    def _use(self) -> None:
        self._shell('kubectl apply -f "$HERE/objects.yaml"; kubectl rollout status deployment/shop')
        if Format.SETTINGS in self.formats:
            self._shell("kybern config set node_grace_period=90 volume_backup.keep_monthly=2")
        if Format.LOCAL_VOLUMES in self.formats:
            self._shell("""kubectl apply -f "$HERE/volume.yaml"
                kubectl wait pod/writer --for=jsonpath={.status.phase}=Succeeded --timeout=5m""")
            self._delete_writer()
        if Format.IMAGES in self.formats:
            (HOME / "shop.tar").write_bytes(image_archives.saved("shop:1", LAYER))
            self._shell(f"kybern image push --archive {HOME}/shop.tar")
        if Format.VOLUME_BACKUPS in self.formats:
            DESTINATION.mkdir()
            self._shell(f"kybern config set volume_backup.destination={DESTINATION}; kybern volume backup data")
        if Format.CLUSTER_BACKUPS in self.formats:
            self._shell("kybern backup run")
        if Format.TRASH in self.formats:
            self._shell("""kubectl create namespace office; mkdir letters; echo 'Dear Ada' >letters/draft
                kybern volume import letters letters --size 1Mi -n office; rm -r letters
                kubectl delete pvc/letters -n office
                until kybern volume trash -n office | grep office/letters; do sleep 1; done""")
        if Format.USERS in self.formats:
            self._shell(f"kybern user add ada --role edit -n default --out {HOME}/ada.kubeconfig")
        if Format.REVOCATIONS in self.formats:
            self._shell("kybern user remove --machine sold --gone --yes")
        if Format.COMPOSE_RECORDS in self.formats:
            self._apply_compose_twice()

    def _run_site(self) -> None:
        if Format.COMPOSE_UPDATES in self.formats:
            self._update_site()
        if Format.ACCESS_LOGS in self.formats:
            self._shell(f"""kubectl annotate -n site ingress/site.example kybern.io/access-log=true
                until kybern logs -n site ingress/site.example --since 5m | grep /cart; do
                    curl -s --noproxy '*' -H Host:site.example http://{self.lab.subnet.host("n1")}/cart || sleep 1
                done""")
        if Format.USAGE in self.formats:
            # A point of the history takes a whole minute.
            self._shell("sleep 75")
        if Format.EXPORTS in self.formats:
            self._shell("kybern namespace export site export")

    def _snapshot_often(self) -> None:
        """With the default settings, so small a store would have only a log."""
        path = self.lab.etc("m1") / "store.yaml"
        original = path.read_text()
        path.write_text(yaml.safe_dump(yaml.safe_load(original) | {"snapshot_entries": 20}))
        self._restart("store")
        path.write_text(original)

    def _encrypt(self) -> None:
        """Use each algorithm for one resource. The command chooses the algorithm for Secrets."""
        path = self.lab.etc("m1") / "pki/encryption.key"
        if not path.exists():
            self._shell('kybern encryption enable --dir "$KYBERN_DIR"')
        keys = yaml.safe_load(path.read_text())
        for resource, algorithm in (
            ("configmaps", "aescbc"),
            ("services", "secretbox"),
            ("deployments.apps", "aesgcm"),
        ):
            key = {"name": resource, "secret": base64.b64encode(os.urandom(32)).decode()}
            providers = [{algorithm: {"keys": [key]}}, {"identity": {}}]
            keys["resources"].append({"resources": [resource], "providers": providers})
        path.write_text(yaml.safe_dump(keys))
        self._restart("master")

    def _delete_writer(self) -> None:
        """The agent keeps a pod's log only once it has noted the pod, which it does a moment after the pod's start."""
        logs = self._data_dir("n1", "node") / "logs"
        if Format.KEPT_LOGS in self.formats:
            self._shell(f"until grep -rq writer {logs}/pods; do sleep 1; done")
        self._shell("kubectl delete pod/writer")

    def _apply_compose_twice(self) -> None:
        """The second apply gives the project a revision to roll back to. The local Docker is that of the node."""
        self._shell(f"""mkdir -p notes/data; echo milk >notes/data/list; cp "$HERE/compose.yaml" notes
            kubectl create namespace notes
            export DOCKER_HOST=unix:///run/kybern-lab/{self.lab.names.lab}/n1/docker.sock
            for edition in first second; do
                echo EDITION=$edition >notes/.env; kybern apply --compose notes -n notes --wait
            done""")

    def _update_site(self) -> None:
        """Only an image from a registry is pinned, so the node gets a registry on its loopback for a while."""
        registry = {"version": 0.1, "http": {"addr": "127.0.0.1:5000"}, "storage": {"inmemory": {}}}
        (HOME / "registry.yaml").write_text(yaml.safe_dump(registry))
        self._shell(f"""mkdir {HOME}/site; cd {HOME}/site; cp "$HERE/site.yaml" compose.yaml
            export DOCKER_HOST=unix:///run/kybern-lab/{self.lab.names.lab}/n1/docker.sock
            ip netns exec {self.lab.names.namespace("n1")} docker-registry serve ../registry.yaml >/dev/null 2>&1 &
            trap "kill $!" EXIT
            docker tag kybern/hello:1 localhost:5000/cache:1
            until docker push localhost:5000/cache:1; do sleep 1; done
            VERSION=1 kybern compose up --wait
            VERSION=1 kybern compose exec -T web sh -c 'echo welcome >/pages/index'
            VERSION=2 kybern compose up --wait""")

    def _deploy_blog(self) -> None:
        """Deploy a site three times, so that its first deploy is older than the previous one, and restart it."""
        self._shell(f"""mkdir {HOME}/blog; cd {HOME}/blog; cp "$HERE/blog.yaml" compose.yaml
            export DOCKER_HOST=unix:///run/kybern-lab/{self.lab.names.lab}/n1/docker.sock
            echo 'ada:correct horse' >users.txt
            for edition in first second third; do
                echo EDITION=$edition >.env; kybern compose up --wait
            done
            kybern compose restart""")

    def _move_diary_out(self) -> None:
        """Move a project with a folder and a named volume out, to the node's Docker."""
        self._shell(f"""mkdir -p {HOME}/diary/data; cd {HOME}/diary; cp "$HERE/compose.yaml" .
            export DOCKER_HOST=unix:///run/kybern-lab/{self.lab.names.lab}/n1/docker.sock
            echo Monday >data/days; echo EDITION=first >.env
            kybern compose up --wait
            kybern compose exec -T db sh -c 'echo Tuesday >>/data/days'
            kybern compose move-out --set-aside""")

    def _collect_store(self) -> None:
        # With its original settings the store takes no more snapshots, so the last writes are only in the log.
        self._restart("store")
        self._shell("""export ETCDCTL_DIAL_TIMEOUT=60s ETCDCTL_COMMAND_TIMEOUT=60s
            etcdctl put /test/changed first; etcdctl put /test/changed second
            etcdctl put /test/deleted gone; etcdctl del /test/deleted
            etcdctl put /test/leased held --lease "$(etcdctl lease grant 86400 | cut -d ' ' -f 2)"
            etcdctl get --prefix / --write-out json >keys.json
            kybern store snapshot save store.snapshot""")
        self._stop("m1", "store", signal.SIGKILL)
        shutil.copytree(self._data_dir("m1", "store"), self.output / "store")

    def _collect_files(self) -> None:
        (self.output / "etc").mkdir()
        for host, pattern in (("m1", "*.yaml"), ("m1", "pki/encryption.key"), ("n1", "node.yaml")):
            for path in self.lab.etc(host).glob(pattern):
                shutil.copy(path, self.output / "etc")
        transient = shutil.ignore_patterns("pods", "restic-cache", "*.sock", "*.socket", "empty")
        shutil.copytree(self._data_dir("n1", "node"), self.output / "node", ignore=transient)
        if Format.USAGE in self.formats:
            shutil.copy(next(self.lab.folder.rglob("usage-history")), self.output)
        if Format.LOCAL_VOLUMES in self.formats:
            volumes = self.lab.folder / "volumes/n1"
            shutil.copytree(volumes, self.output / "volumes", symlinks=True)
            attributes = {
                path.name: {name: os.getxattr(path, name).decode() for name in os.listxattr(path)}
                for path in volumes.iterdir()
            }
            (self.output / "attributes.json").write_text(json.dumps(attributes))
        if Format.VOLUME_BACKUPS in self.formats:
            # The reserve is megabytes of padding for a full disk.
            shutil.copytree(DESTINATION, self.output / "backups", ignore=shutil.ignore_patterns("*reserve*"))

    def _data_dir(self, host: str, daemon: str) -> Path:
        return Path(yaml.safe_load((self.lab.etc(host) / f"{daemon}.yaml").read_text())["data_dir"])

    def _stop(self, host: str, daemon: str, ending: signal.Signals = signal.SIGTERM) -> None:
        survivor = daemons.stop(self.lab, host, daemon, ending, _STOP_TIMEOUT)
        assert survivor is None, f"{daemon} on {host} did not stop"

    def _restart(self, daemon: str) -> None:
        self._stop("m1", daemon)
        daemons.start(self.lab, "m1", daemon)
        daemons.wait_ready(self.lab, "m1", daemon)

    def _shell(self, script: str) -> None:
        variables = {**os.environ, **environment(self.lab), "HERE": str(Path(__file__).parent)}
        subprocess.run(["bash", "-exc", script], cwd=self.output, env=variables, check=True, timeout=_COMMAND_TIMEOUT)
