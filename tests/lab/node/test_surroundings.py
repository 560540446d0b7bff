"""A container sees the same on Docker and on containerd: what it sees under a kubelet (`make compare PART=node`)."""

from __future__ import annotations

from tests.compare.node import surroundings
from tests.lab.node.nodes import NODE, OneNode, document, pod_spec


def test_environment_hostname_mounts_capabilities_user_and_signals_are_those_of_a_kubelet(node: OneNode) -> None:
    specs = surroundings.pods(all_containers=False)
    facts = surroundings.observe(specs, node.lab, NODE, lambda words, stdin: node.kubectl(*words, stdin=stdin))
    assert surroundings.unexpected(specs, facts) == []
    for name in (name for name in facts if not name.endswith("/probe")):
        main, probe = (
            {k: v for k, v in facts[n].items() if k not in ("pid1", "signal")} for n in (name, f"{name}/probe")
        )
        assert probe == main, name


def test_a_new_cluster_confines_pods_alike_on_each_runtime(node: OneNode) -> None:
    unconfined = {"seccompProfile": {"type": "Unconfined"}}
    node.apply(
        document("Pod", "plain", spec=pod_spec()),
        document("Pod", "unconfined", spec=pod_spec(securityContext=unconfined)),
    )
    filters = []
    for name in ("plain", "unconfined"):
        node.wait(f"pod/{name}")
        filters.append(int(node.says(name, "grep Seccomp_filters /proc/1/status").split()[1]))
    assert filters[0] > filters[1]
    assert node.says("plain", "cat /proc/sys/net/ipv4/ip_unprivileged_port_start").strip() == "0"
