"""`kybern` with what `kybern-lab env` says: it finds the lab's cluster without being told where that is."""

from __future__ import annotations

import pytest

from lab.cluster.state import KYBERN_STORE
from lab.environment import environment
from tests.lab.cluster.clusters import Cluster
from tests.lab.cluster.commands import kybern_json


def test_status_knows_every_daemon(cluster: Cluster) -> None:
    output = kybern_json(cluster, "status")
    assert (output["problems"], output["complete"]) == ([], True)
    names = sorted((daemon["kind"], daemon["name"]) for daemon in output["daemons"])
    masters, nodes = cluster.lab.file.masters, cluster.lab.file.nodes
    assert names == sorted(
        [("store", m) for m in masters] + [("master", m) for m in masters] + [("node", n) for n in nodes]
    )


@pytest.mark.parametrize("command", [("store", "status"), ("store", "member", "list")])
def test_the_store_is_found(cluster: Cluster, command: tuple[str, ...]) -> None:
    file = cluster.lab.file
    if file.store != KYBERN_STORE:
        # etcd's members have no configuration of ours: they are named.
        named = environment(cluster.lab)
        endpoints = named["ETCDCTL_ENDPOINTS"].replace("https://", "")
        tls = [f"--{o}={named[f'ETCDCTL_{o.upper()}']}" for o in ("cacert", "cert", "key")]
        command = (command[0], f"--endpoints={endpoints}", *tls, *command[1:])
    assert len(kybern_json(cluster, *command)) == len(file.masters)
