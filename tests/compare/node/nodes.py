"""A lab with Kybern's agent on n1 and the real kubelet on n2, each with a containerd, and the agent with Docker on n3.

All use Kybern's control plane, so every difference is the node's. The hosts have no route out of the lab.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import signal
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec
import yaml

from lab.cluster import daemons, lifecycle, provision
from lab.cluster.state import CONTAINERD, DOCKER, Lab
from lab.host import names, network, processes
from lab.host.commands import run
from lab.progress import Progress
from tests.lab.runtime_process import CGROUPS

KYBERN, KUBELET, KYBERN_ON_DOCKER = "n1", "n2", "n3"
MEMORY_THRESHOLD = "100Mi"
MAX_PODS = 250
# A kubelet sets these, and no namespace covers them. Its host shows it files that already hold its values.
_SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}
# Debian's containernetworking-plugins.
_CNI_PLUGINS = Path("/usr/lib/cni")


@dataclass
class Node:
    """One of the nodes. `registry` is the address of the private registry on its loopback interface."""

    lab: Lab
    name: str
    # The kubelet's command line; empty for Kybern's agent.
    command: list[str]
    registry: str = ""

    @property
    def static_pods(self) -> Path:
        return self.lab.etc(self.name) / "manifests"

    def run(self, *command: str) -> str:
        """Run a program on the host."""
        return run(*network.enter(self.lab.names, self.name, *command))

    def start_agent(self) -> None:
        if not self.command:
            daemons.start(self.lab, self.name, "node")
            daemons.wait_ready(self.lab, self.name, "node")
            return
        process = processes.start(self.lab.names, self.command, self.lab.log(self.name, "kubelet"), host=self.name)
        self.lab.remember(self.name, "node", process)

    def set_memory_threshold(self, quantity: str) -> None:
        """For the agent's next start."""
        name, key = ("kubelet.yaml", "evictionHard") if self.command else ("node.yaml", "eviction")
        self.configure(name, {key: {"memory.available": quantity}})

    def configure(self, name: str, settings: dict[str, Any]) -> None:
        path = self.lab.etc(self.name) / name
        path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | settings))

    def kill_agent(self) -> None:
        daemons.stop(self.lab, self.name, "node", signal.SIGKILL, 60)

    async def kill_sandbox(self, pod: str) -> None:
        """Kill the process that holds a pod's namespaces."""
        socket = daemons.socket_path(self.lab, self.name, "containerd")
        ctr = f"ctr --address '{socket}' --namespace k8s.io"
        labels = f'labels."io.kubernetes.pod.name"=={pod},labels."io.cri-containerd.kind"==sandbox'
        script = f"for id in $({ctr} containers ls -q '{labels}'); do {ctr} tasks kill -s KILL $id; done; true"
        await asyncio.to_thread(self.run, "sh", "-c", script)


@contextlib.contextmanager
def two_nodes(kubelet: Path, *, spare: bool = False) -> Iterator[tuple[Node, Node]]:
    """Kybern's node and Kubernetes', and a `spare` one for `on_docker`. The lab is taken down afterwards."""
    lab_names, progress = names.check(f"cmp{os.getpid()}"), Progress()
    try:
        lab = lifecycle.up(lab_names, 1, 3 if spare else 2, progress, runtime=CONTAINERD)
        # A kubelet renews its Lease every 10 s, and both agents are killed now and then.
        provision.kybern("config", "set", "node_grace_period=600", "--kubeconfig", str(lab.kubeconfig))
        # The kubelet leaves seccomp and low ports to the runtime.
        provision.kybern("config", "set", "pod_confinement=runtime", "--kubeconfig", str(lab.kubeconfig))
        ours, theirs = Node(lab, KYBERN, []), Node(lab, KUBELET, [])
        for node in (ours, theirs):
            node.kill_agent()
            node.static_pods.mkdir()
            _start_registry(node)
        ours.configure("node.yaml", {"static_pods": str(ours.static_pods), "max_pods": MAX_PODS})
        _prepare_host(theirs)
        theirs.command = _kubelet_command(theirs, kubelet)
        for node in (ours, theirs):
            node.set_memory_threshold(MEMORY_THRESHOLD)
            node.start_agent()
        yield ours, theirs
    finally:
        lifecycle.down(lab_names, progress)


def on_docker(lab: Lab) -> Node:
    """Move the spare node to Docker. A lab has one runtime, so the node gets a view of it that names the other."""
    node = Node(Lab(lab.names, lab.folder, msgspec.structs.replace(lab.file, runtime=DOCKER)), KYBERN_ON_DOCKER, [])
    node.kill_agent()
    daemons.start(node.lab, node.name, DOCKER)
    daemons.wait_ready(node.lab, node.name, DOCKER)
    endpoint = f"unix://{daemons.socket_path(lab, node.name, DOCKER)}"
    runtime = {"kind": DOCKER, "endpoint": endpoint, "cgroup_parent": f"/{lab.names.cgroup(node.name)}"}
    node.configure("node.yaml", {"runtime": runtime})
    node.start_agent()
    return node


def _start_registry(node: Node) -> None:
    log = node.lab.log(node.name, "registry")
    processes.start(node.lab.names, [sys.executable, "-m", "tests.lab.runtime.registry"], log, host=node.name)
    assert processes.wait_for(lambda: log.read_text().endswith("\n"), 120, 0.2), "the registry has not started"
    node.registry = log.read_text().strip()


def _prepare_host(node: Node) -> None:
    """Keep the kubelet from the machine's settings, and give its pods a network."""
    lab = node.lab
    mounts = [
        f"echo {value} >/run/sysctl{index}; mount --bind --read-only /run/sysctl{index} /proc/sys/{name}"
        for index, (name, value) in enumerate(_SYSCTLS.items())
    ]
    node.run("sh", "-ec", "; ".join([*mounts, "mount --bind /dev/null /dev/kmsg", "nft flush ruleset"]))
    # It removes the control groups of pods that it does not know, but only below its root.
    unified = (CGROUPS / "cgroup.controllers").exists()
    for hierarchy in [CGROUPS] if unified else CGROUPS.iterdir():
        (hierarchy / lab.names.cgroup(node.name)).mkdir(exist_ok=True)
    folder = lab.run_folder / node.name
    for name in ("ptp", "host-local"):
        (folder / "cni" / name).symlink_to(_CNI_PLUGINS / name)
    plugin = {"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.88.0.0/16", "dataDir": "/run/cni"}}
    for path in (folder / "cni.d").iterdir():
        path.write_text(json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [plugin]}))


def _kubelet_command(node: Node, kubelet: Path) -> list[str]:
    lab, etc = node.lab, node.lab.etc(node.name)
    server = {"server": f"https://{lab.subnet.host('m1')}:6443", "certificate-authority": f"{etc}/pki/ca.crt"}
    user = {"client-certificate": f"{etc}/pki/node.crt", "client-key": f"{etc}/pki/node.key"}
    kubeconfig = {
        "clusters": [{"name": "lab", "cluster": server}],
        "users": [{"name": "node", "user": user}],
        "contexts": [{"name": "lab", "context": {"cluster": "lab", "user": "node"}}],
        "current-context": "lab",
    }
    config: dict[str, Any] = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": f"unix://{daemons.socket_path(lab, node.name, 'containerd')}",
        "cgroupRoot": f"/{lab.names.cgroup(node.name)}",
        "protectKernelDefaults": True,
        "oomScoreAdj": 0,
        "maxPods": MAX_PODS,
        "failSwapOn": False,
        "makeIPTablesUtilChains": False,
        "enableServer": False,
        "healthzPort": 0,
        "staticPodPath": str(node.static_pods),
        "clusterDNS": ["10.96.0.10"],
        "clusterDomain": "cluster.local",
        "imageGCHighThresholdPercent": 100,
        "featureGates": {"ContainerRestartRules": True},
        # The rest only makes it faster.
        "syncFrequency": "10s",
        "fileCheckFrequency": "2s",
        "volumeStatsAggPeriod": "5s",
        "configMapAndSecretChangeDetectionStrategy": "Get",
        "serializeImagePulls": False,
        "registryPullQPS": 0,
        "eventRecordQPS": 0,
        "kubeAPIQPS": 1000,
        "kubeAPIBurst": 1000,
    }
    (etc / "kubeconfig").write_text(yaml.safe_dump(kubeconfig))
    (etc / "kubelet.yaml").write_text(yaml.safe_dump(config))
    files = [f"--config={etc}/kubelet.yaml", f"--kubeconfig={etc}/kubeconfig"]
    return [str(kubelet), *files, f"--hostname-override={node.name}", f"--node-ip={lab.subnet.host(node.name)}"]
