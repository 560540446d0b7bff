"""Sets the cluster up with the last release, and deploys the site. Each step goes on from the one before."""

from __future__ import annotations

import shlex
from pathlib import Path

from tests.lab.machines import earlier, stand_ins
from tests.manual import session
from tests.vm import debian
from tests.vm.cluster import Cluster
from tests.vm.stock import steps

# The folder with copies of the disks, from which a run can begin again.
INSTALLED = "installed"
_MANIFEST = shlex.quote(str(Path(__file__).with_name("site.yaml")))


def disks_are_built(cluster: Cluster) -> None:
    with debian.installed(cluster.first.suite) as system:
        system.offer_release(earlier.LATEST)
        system("; ".join(session("docs/firewall.md", "With ufw")).replace("sudo ", ""))
        steps.prepare_for_cluster_up(cluster.first, system)
        system("apt-get -qq purge docker.io '^docker-cli$' >/dev/null; rm -rf /etc/docker")
        for member in cluster.members.values():
            member.write_disks(system)


def cluster_up(cluster: Cluster) -> None:
    cluster.power_on()
    cluster.slow_down_client()
    hosts = " ".join(f"root@{name}" for name in cluster.members)
    cluster.first.outside(f"kybern cluster up {hosts} >>cluster-up.log 2>&1")


def the_site_is_deployed(cluster: Cluster) -> None:
    (cluster.folder / "image.tar").write_bytes(stand_ins.postgres())
    cluster.first.outside("kybern image push --archive image.tar >>image-push.log 2>&1")
    cluster.first.wait_outside(f"kubectl apply --validate=false --filename {_MANIFEST}")


def the_table_is_made(cluster: Cluster) -> None:
    """The stand-in's entry point does not sync the new database, as the official image's does."""
    sql = "CREATE TABLE IF NOT EXISTS commits (id bigint PRIMARY KEY)"
    cluster.first.wait_outside("kubectl wait --timeout=25m --for=condition=Ready pod/db-0")
    cluster.first.wait_outside(f"kubectl exec db-0 -- psql --username=postgres --command='{sql}'")
    for member in cluster.members.values():
        member("sync")


def the_disks_are_saved(cluster: Cluster) -> None:
    for member in cluster.members.values():
        member.pause()
    cluster.copy_disks(cluster.folder, cluster.folder / INSTALLED)
    cluster.power_on()


STEPS = (disks_are_built, cluster_up, the_site_is_deployed, the_table_is_made, the_disks_are_saved)
