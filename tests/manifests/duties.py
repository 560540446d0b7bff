"""The work of programs that depend on their node, done with the mounts and rights that their manifests give them."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import yaml

from kybern.document import Document
from tests.lab.cluster.clusters import Cluster
from tests.manifests.files import namespace_of, of_kind
from tests.manifests.running import inside
from tests.manifests.stand_ins import IMAGE, LOCAL_PATH, REPLACED, moved, pod_spec


def perform(cluster: Cluster, pod: Document) -> None:
    """Do the work of the images that are known here."""
    for container in pod["spec"]["containers"]:
        image = next(e["value"] for e in container["env"] if e["name"] == REPLACED)
        if "node-exporter" in image:
            _export(cluster, pod, container)
        elif any(word in image for word in ("fluent", "promtail", "filebeat", "log-collector")):
            own = f"/var/log/containers/{pod['metadata']['name']}_{namespace_of(pod)}_{container['name']}-*.log"
            _collect(cluster, pod, container, own)


def _collect(cluster: Cluster, pod: Document, container: Document, log: str) -> None:
    # The agent links the logs in batches, after the containers have started.
    read = partial(inside, cluster, pod, f"cat {log}", container["name"])
    cluster.until(lambda: "serving" in read(), "the log collector reads containers' logs")


def _export(cluster: Cluster, pod: Document, container: Document) -> None:
    options = dict(word.partition("=")[::2] for word in container["args"])
    read = partial(inside, cluster, pod, container=container["name"])
    root, sys = options["--path.rootfs"], options["--path.sysfs"]
    assert read(f"cat {root}/etc/debian_version") == Path("/etc/debian_version").read_text()
    assert read(f"cat {sys}/devices/system/cpu/online") == Path("/sys/devices/system/cpu/online").read_text()
    proc = options.get("--path.procfs", "/proc")
    assert "kyb0" in read(f"cat {proc}/net/dev")
    assert read(f"head -1 {proc}/meminfo") in Path("/proc/meminfo").read_text()
    print("the node exporter reads the node's files, processors, memory and interfaces")


@contextlib.contextmanager
def provisioned(cluster: Cluster, documents: Sequence[Document], host: Path) -> Iterator[None]:
    """Serve the claims of a local-path provisioner: under its account, with its helper pod and its scripts."""
    classes = [c["metadata"]["name"] for c in of_kind(documents, "StorageClass") if c["provisioner"] == LOCAL_PATH]
    with contextlib.ExitStack() as stack:
        for claim in of_kind(documents, "PersistentVolumeClaim"):
            if claim["spec"].get("storageClassName") in classes:
                stack.enter_context(_Provisioner(cluster, documents, host).volume(claim))
        yield


class _Provisioner:
    def __init__(self, cluster: Cluster, documents: Sequence[Document], host: Path) -> None:
        self._cluster = cluster
        self._config = next(d for d in of_kind(documents, "ConfigMap") if "helperPod.yaml" in d["data"])
        home = namespace_of(self._config)
        own = next(d for d in of_kind(documents, "Deployment") if namespace_of(d) == home)
        account = f"system:serviceaccount:{home}:{pod_spec(own)['serviceAccountName']}"
        self._kubectl = partial(cluster.kubectl, f"--as={account}", f"--namespace={home}")
        self._parent = moved(json.loads(self._config["data"]["config.json"])["nodePathMap"][0]["paths"][0], host)

    @contextlib.contextmanager
    def volume(self, claim: Document) -> Iterator[None]:
        which = ("pvc", claim["metadata"]["name"], f"--namespace={namespace_of(claim)}")
        read = partial(self._kubectl, "get", *which, "--output=json")
        # The two annotations that external provisioners wait for.
        chosen, provisioner = "volume.kubernetes.io/selected-node", "volume.kubernetes.io/storage-provisioner"
        self._cluster.until(lambda: chosen in (text := read()) and provisioner in text, "the claim is handed over")
        metadata = json.loads(read())["metadata"]
        node, name = metadata["annotations"][chosen], f"pvc-{metadata['uid']}"
        folder = Path(self._parent["path"], name)
        self._help("setup", node, name)
        assert folder.is_dir()
        term = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}
        spec = {key: claim["spec"][key] for key in ("accessModes", "storageClassName")} | {
            "capacity": claim["spec"]["resources"]["requests"],
            "claimRef": {key: metadata[key] for key in ("namespace", "name", "uid")},
            "hostPath": {"path": str(folder), "type": "DirectoryOrCreate"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            "persistentVolumeReclaimPolicy": "Delete",
        }
        own = {"name": name, "annotations": {"pv.kubernetes.io/provisioned-by": LOCAL_PATH}}
        volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": own, "spec": spec}
        self._kubectl("create", "-f", "-", stdin=json.dumps(volume))
        yield
        self._cluster.kubectl("delete", *which, "--wait=false")
        self._cluster.kubectl("delete", "pods", "--all", which[2])
        self._kubectl("wait", f"pv/{name}", "--for=jsonpath={.status.phase}=Released", "--timeout=120s")
        self._help("teardown", node, name)
        assert not folder.exists()
        self._kubectl("delete", "pv", name)
        print("the provisioner has made a volume and removed it")

    def _help(self, script: str, node: str, name: str) -> None:
        pod = yaml.safe_load(self._config["data"]["helperPod.yaml"])
        scripts = {"name": "script", "configMap": {"name": self._config["metadata"]["name"]}}
        volumes = [scripts, {"name": "data", "hostPath": self._parent}]
        pod["spec"].update(nodeName=node, restartPolicy="Never", volumes=volumes)
        pod["spec"]["containers"][0].update(
            image=IMAGE,
            imagePullPolicy="Never",
            command=["/bin/sh", f"/script/{script}"],
            env=[{"name": "VOL_DIR", "value": f"/data/{name}"}],
            volumeMounts=[{"name": each, "mountPath": f"/{each}"} for each in ("script", "data")],
        )
        for words in (["create"], ["wait", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=120s"], ["delete"]):
            self._kubectl(*words, "-f", "-", stdin=json.dumps(pod))
