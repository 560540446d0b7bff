"""The table of the long suites, roughly the cheapest first."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Suite:
    """A long suite. Its commands run in bash, in the checkout, with the virtual environment first on the PATH."""

    name: str
    covers: str
    full: str
    # The command that only shows that the suite still works. It is empty if the suite has one size.
    smallest: str = ""
    # The purposes of `lab/system.py` whose packages the suite needs.
    purposes: tuple[str, ...] = ()
    # Keys of PROGRAMS.
    programs: tuple[str, ...] = ()
    root: bool = True

    def size(self, *, smallest: bool) -> str:
        """The name of the size that runs: `smallest` or `full`."""
        return "smallest" if smallest and self.smallest else "full"

    def command(self, *, smallest: bool) -> str:
        return self.smallest if smallest and self.smallest else self.full

    def inputs(self, *, smallest: bool) -> list[str]:
        """The variables of INPUTS that the command reads."""
        return [name for name in INPUTS if f"${name}" in self.command(smallest=smallest)]


# The programs that `lab/system.py` does not install, and where to get each.
PROGRAMS = {
    "psql": "Debian's postgresql-client",
    "ansible-playbook": "PyPI's ansible",
    "bwrap": "Debian's bubblewrap",
    "docker-compose": "conda-forge's docker-compose",
    "helm": "conda-forge's kubernetes-helm",
    "java": "Debian's default-jdk-headless",
    "micromamba": "conda-forge's micromamba",
    "minio": "conda-forge's minio-server",
    "moto_server": "PyPI's moto[server], in a virtual environment",
    "node": "conda-forge's nodejs",
    "oauth2-proxy": "conda-forge's oauth2-proxy",
}

# The environment variables that name outside inputs, and what each names.
INPUTS = {
    "COMPOSE_PROJECTS": "a folder of Compose files",
    "CONTAINERD_VERSIONS": "a folder with a folder of programs for each version of containerd",
    "FABRIC8_JARS": "a folder with the jars of fabric8's kubernetes-client and its dependencies",
    "JAVASCRIPT_CLIENT": "a folder in which npm has installed @kubernetes/client-node",
    "MANIFESTS": "a folder of Kubernetes manifests",
}

_LAB = ("run", "test")
_LAB_WITH_TOOLS = (*_LAB, "slow")
_WRITERS = "python -m tests.fault.replication --masters 1 --workload writers --slow-disks --devices"


def _on_both_runtimes(command: str) -> str:
    return f"{command} --runtime containerd && {command} --runtime docker"


SUITES = (
    Suite(
        "compose",
        "any Compose files, against `docker compose config`",
        full='python -m tests.compose "$COMPOSE_PROJECTS"',
        smallest="python -m tests.compose tests/unit/cli/compose/files examples",
        programs=("docker-compose",),
        root=False,
    ),
    Suite(
        "more-cases",
        "the tests with the marker `long`, such as upgrades from the releases between the first and the latest",
        full="pytest -q -m long tests/conformance tests/fault tests/integration tests/lab tests/property tests/unit",
        smallest="pytest -q -m long tests/conformance",
        purposes=(*_LAB_WITH_TOOLS, "two-debians"),
    ),
    Suite(
        "containerd",
        "the runtime tests on other versions of containerd",
        full='python -m tests.long.containerd_versions "$CONTAINERD_VERSIONS"/*',
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "policies",
        "`kybern why` against real requests, for sites behind generated NetworkPolicies on three nodes",
        full="KYBERN_POLICY_ROUNDS=20 pytest -s tests/lab/cluster/test_policed_sites.py -k exactly",
        smallest='pytest -s tests/lab/cluster/test_policed_sites.py -k "exactly and direct"',
        purposes=_LAB,
    ),
    Suite(
        "tenants",
        "CPU time grows linearly with the length of what tenants write",
        full="python -m tests.tenants.growth",
        smallest="python -m tests.tenants.growth --parsers-only",
        root=False,
    ),
    Suite(
        "workloads",
        "the controllers under random faults",
        full="python -m tests.property.master.workloads 0 100",
        smallest="python -m tests.property.master.workloads 0 0",
        root=False,
    ),
    Suite(
        "volumes",
        "committed rows through transfers, the trash, backups, Compose's edits and crashes, on virtual time",
        full="PYTHONHASHSEED=1 python -m tests.property.master.volumes 0 9999",
        smallest="PYTHONHASHSEED=1 python -m tests.property.master.volumes 0 2",
        root=False,
    ),
    Suite(
        "promises",
        "scope, access, rows, requests and releases through histories of commands, restores and kills, on virtual time",
        full="PYTHONHASHSEED=1 python -m tests.property.master.promises 0 9999 --processes 0",
        smallest="PYTHONHASHSEED=1 python -m tests.property.master.promises 0 2",
        root=False,
    ),
    Suite(
        "planted",
        "whether the simulation of volumes finds faults that are planted in the product",
        full="PYTHONHASHSEED=1 python -m tests.property.master.volumes.plants",
        smallest="PYTHONHASHSEED=1 python -m tests.property.master.volumes.plants retention-removes-everything",
        root=False,
    ),
    Suite(
        "deploys",
        "disk use and idle CPU time after 7,300 deploys, against those after 730, on a moved clock",
        full="pytest -s tests/integration/images/year_of_deploys.py",
        root=False,
    ),
    Suite(
        "requests",
        "random requests from the OpenAPI document",
        full="KYBERN_REQUESTS=20000 pytest tests/integration/rest/test_any_request.py",
        smallest="pytest tests/integration/rest/test_any_request.py",
        root=False,
    ),
    Suite(
        "mutants",
        "whether the tests notice mutants of the code that deletes data or grants access",
        full="python -m tests.mutants",
        smallest="python -m tests.mutants garbage-collection --sample 1",
        programs=("bwrap",),
        root=False,
    ),
    Suite(
        "store-faults",
        "the store's answers under load and faults",
        full="python -m tests.fault.store --rounds 20",
        smallest="python -m tests.fault.store --rounds 1 --seed 1",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "ca-replacement",
        "replacing the CAs and the encryption key under load and kills; old credentials on every port",
        full="python -m tests.fault.ca_replacement",
        smallest="python -m tests.fault.ca_replacement --masters 1 --kills 1",
        purposes=_LAB,
    ),
    Suite(
        "isolation",
        "isolation of tenants, and event-loop stalls",
        full="python -m tests.fault.isolation --seed 1 --objects 500",
        smallest="python -m tests.fault.isolation --seed 1 --objects 3",
        purposes=_LAB,
    ),
    Suite(
        "manifests",
        "any manifests: applied twice, run with stand-in images, deleted",
        full='python -m tests.manifests "$MANIFESTS"',
        smallest="python -m tests.manifests tests/manifests",
        purposes=_LAB,
    ),
    Suite(
        "endurance",
        "a node through restarts and churn, on both runtimes",
        full="KYBERN_TEST_SIZE=50,200,10 pytest -s tests/lab/node/test_endurance.py",
        smallest="pytest -s tests/lab/node/test_endurance.py",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "kubectl",
        "every verb of kubectl",
        full="python -m tests.clients tests/clients/kubectl.sh",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "promises-lab",
        "the histories of the suite `promises` as typed commands, with HAProxy, visitors and another tenant's packets",
        full="python -m tests.lab.promises 0 29",
        smallest="python -m tests.lab.promises 0 1 --length 2",
        purposes=_LAB,
    ),
    Suite(
        "helm",
        "a chart with a CRD, hooks and a test, and the guide on Helm",
        full="python -m tests.clients tests/clients/helm.sh && pytest tests/lab/guides/helm.py",
        purposes=_LAB,
        programs=("helm",),
    ),
    Suite(
        "database-guide",
        "the guide on databases: a forwarded port, and from PostgreSQL 15 to 17 and back",
        full="pytest tests/lab/guides/databases.py",
        purposes=(*_LAB_WITH_TOOLS, "vm"),
        programs=("psql",),
    ),
    Suite(
        "login",
        "the guide on logins, with the real oauth2-proxy behind an Ingress and behind Traefik's labels",
        full="pytest tests/lab/guides/login.py",
        purposes=_LAB,
        programs=("oauth2-proxy",),
    ),
    Suite(
        "ansible",
        "the modules of Ansible's kubernetes.core",
        full="python -m tests.clients ansible-playbook tests/clients/ansible.yaml",
        purposes=_LAB,
        programs=("ansible-playbook", "helm"),
    ),
    Suite(
        "javascript",
        "the JavaScript client",
        full='python -m tests.clients env --chdir="$JAVASCRIPT_CLIENT" node "$PWD/tests/clients/javascript.mjs"',
        purposes=_LAB,
        programs=("node",),
    ),
    Suite(
        "java",
        "the Java client fabric8",
        full='python -m tests.clients java --class-path "$FABRIC8_JARS/*" tests/clients/Fabric8.java',
        purposes=_LAB,
        programs=("java",),
    ),
    Suite(
        "alerts",
        "a catalogue of faults that must each send one true alert",
        full="python -m tests.fault.alerts",
        smallest="python -m tests.fault.alerts node-loses-power",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "quiet-alerts",
        "ordinary work that must send no alert",
        full="python -m tests.fault.alerts --quiet 1h",
        smallest="python -m tests.fault.alerts --quiet 1s",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "outcomes",
        "generated faults, after which all works again or a finding names what does not",
        full="python -m tests.fault.outcomes",
        smallest="python -m tests.fault.outcomes --faults 1",
        purposes=_LAB,
    ),
    Suite(
        "quiet-outcomes",
        "ordinary work that must give no finding",
        full="python -m tests.fault.outcomes --ordinary 2h",
        smallest="python -m tests.fault.outcomes --ordinary 1s",
        purposes=_LAB,
    ),
    Suite(
        "churn",
        "the daemons' memory through two hours of deploys, Jobs, previews and backups",
        full="python -m tests.fault.churn",
        smallest="python -m tests.fault.churn --time 1m",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "starved",
        "a rollout and a backup on one machine with 1 GiB and a quarter of a core",
        full="python -m tests.fault.starved",
        purposes=_LAB,
    ),
    Suite(
        "databases",
        "default backups of busy PostgreSQL, MariaDB and SQLite databases add up, and their pauses are short",
        full="python -m tests.fault.databases",
        smallest="python -m tests.fault.databases --rounds 1 --unpaused-rounds 0 --megabytes 60",
        purposes=(*_LAB, "databases"),
    ),
    Suite(
        "backup-faults",
        "backups, restores and moves while hosts die, disks fill, the destination vanishes and the store is restored",
        full="python -m tests.fault.backups --faults 200",
        smallest="python -m tests.fault.backups --faults 1 --seed 1",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "cluster-faults",
        "workloads while hosts are cut, paused, killed, rebooted and cloned, and the store is restored",
        full="python -m tests.fault.cluster --faults 200",
        smallest="python -m tests.fault.cluster --faults 2 --seed 1 --nodes 2 --longest 10",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "providers",
        "real daemons at a provider and behind two NATs",
        full="pytest -s tests/lab/network/whole_cluster.py",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "cloud",
        "Kubernetes' cloud controllers for AWS, which are built first, against moto: nodes, a load balancer, fencing",
        full="pytest -s -x tests/lab/cloud/story.py",
        purposes=_LAB_WITH_TOOLS,
        programs=("moto_server",),
    ),
    Suite(
        "compare-control-plane",
        "the API server, scheduler and controllers against those of Kubernetes",
        full="python -m tests.compare",
        smallest="python -m tests.compare --area deployment --count 1 --seed 1",
        purposes=_LAB_WITH_TOOLS,
        programs=("micromamba",),
    ),
    Suite(
        "compare-node",
        "the agent against the real kubelet",
        full="python -m tests.compare.node",
        smallest="python -m tests.compare.node --area environment --count 1 --seed 1",
        purposes=_LAB_WITH_TOOLS,
        programs=("micromamba",),
    ),
    Suite(
        "applications",
        "acknowledged writes of WordPress, PostgreSQL, Redis, RabbitMQ and Patroni, on both runtimes",
        full=_on_both_runtimes("python -m tests.applications"),
        smallest="python -m tests.applications postgres",
        purposes=(*_LAB_WITH_TOOLS, "vm"),
        programs=("micromamba",),
    ),
    Suite(
        "compose-deploys",
        "requests to WordPress through the Ingress, during deploys in both orders and one that crashes",
        full="python -m tests.applications.deploys",
        smallest="python -m tests.applications.deploys --count 1",
        purposes=(*_LAB_WITH_TOOLS, "vm"),
    ),
    Suite(
        "application-backups",
        "restored backups of WordPress are of one moment, and the pauses of Redis make Sentinel start no failover",
        full="python -m tests.applications.backups",
        smallest="python -m tests.applications.backups --count 1",
        purposes=(*_LAB_WITH_TOOLS, "vm"),
    ),
    Suite(
        "compare-compose",
        "generated Compose projects against Docker Compose, on both runtimes",
        full=_on_both_runtimes("python -m tests.compare.compose"),
        smallest=_on_both_runtimes(
            "python -m tests.compare.compose --count 1 --stories 1 --sequences 1 --releases 1 --seed 21"
        ),
        purposes=_LAB_WITH_TOOLS,
        programs=("micromamba",),
    ),
    Suite(
        "compose-round-trip",
        "a project moves in from Docker Compose, gets rows, and runs there again with all of them",
        full="pytest tests/lab/cluster/compose_round_trip.py",
        purposes=_LAB,
        programs=("docker-compose",),
    ),
    Suite(
        "moving",
        "a namespace moves from Kubernetes into Kybern and out again, also from a backup in S3",
        full="python -m tests.compare.moving",
        purposes=_LAB_WITH_TOOLS,
        programs=("helm", "micromamba", "minio"),
    ),
    Suite(
        "reboots",
        "reboots of three hosts with systemd, under load",
        full="pytest -s tests/lab/machines/reboots.py",
        smallest="pytest -s tests/lab/machines/reboots.py -k rolling_reboot",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "drains",
        "the reboot, upgrade and removal of a node with both replicas of a Deployment, under load",
        full="pytest -s tests/lab/machines/drains.py",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "fresh-install",
        "installing on a bare Debian 13",
        full="python -m tests.lab.machines.fresh --suite trixie",
        purposes=(*_LAB_WITH_TOOLS, "vm"),
    ),
    Suite(
        "from-laptop",
        "`kybern cluster` on bare systems with apt, sudo and a jump host, while `up` is killed",
        full="python -m tests.lab.machines.from_laptop",
        smallest="python -m tests.lab.machines.from_laptop --rounds 1 --kills 0",
        purposes=(*_LAB_WITH_TOOLS, "vm"),
    ),
    Suite(
        "team",
        "a team's first year, from two laptops and CI, with no command typed on a server",
        full="python -m tests.lab.machines.team",
        smallest="python -m tests.lab.machines.team --steps 2",
        programs=("minio",),
        purposes=(*_LAB_WITH_TOOLS, "vm"),
    ),
    Suite(
        "year",
        "14 months of one cluster, with moved clocks and small disks, and an operator who only follows alerts",
        full="python -m tests.lab.machines.year",
        smallest="python -m tests.lab.machines.year --months 1",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "replication-faults",
        "PostgreSQL on real DRBD under faults, in emulated machines",
        full="python -m tests.fault.replication --faults 200",
        smallest="python -m tests.fault.replication --faults 1 --seed 1 --masters 1",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "replication-kernels",
        "eight writers that sync on real DRBD with slow disks, on three of Debian's kernels",
        full=f"{_WRITERS} --faults 200 && {_WRITERS} --kernel bookworm && {_WRITERS} --kernel trixie-backports",
        smallest=f"{_WRITERS} --faults 1 --seed 1",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "replication-guide",
        "the guide on replicated volumes, with the real agent in emulated machines",
        full="pytest -s tests/fault/replication/whole_nodes.py",
        purposes=_LAB_WITH_TOOLS,
    ),
    Suite(
        "replication-stock",
        "PostgreSQL behind a site on three stock machines, under faults such as power cuts that lose unflushed writes",
        full="python -m tests.fault.replication.stock --faults 60",
        smallest="python -m tests.fault.replication.stock --faults 2 --first upgrade power --seed 1",
        purposes=(*_LAB_WITH_TOOLS, "vm", "vm-cluster"),
    ),
    Suite(
        "conformance",
        "Kubernetes' own end-to-end suite, which is built first, on both runtimes",
        full=_on_both_runtimes("python -m tests.e2e"),
        smallest=_on_both_runtimes("python -m tests.e2e --focus 'Pods should be submitted and removed'"),
        purposes=("run", "conformance"),
    ),
    Suite(
        "newest",
        "the runtime tests, the guides and NodeConformance on Debian sid, with its Docker, containerd and Python",
        full="python -m tests.newest",
        smallest="python -m tests.newest runtime",
        purposes=("run", "conformance", "sid"),
    ),
    Suite(
        "stock",
        "stock Debian 12 and 13 with ufw, swap and AppArmor: `cluster up`, HTTPS, a reboot and a backup",
        full="python -m tests.vm.stock && python -m tests.vm.stock --suite bookworm --short",
        smallest="python -m tests.vm.stock --short",
        purposes=(*_LAB_WITH_TOOLS, "vm"),
    ),
    Suite(
        "fresh-machine",
        "stock Debian 13 without a container runtime: `cluster up` installs containerd, which runs and confines pods",
        full="python -m tests.vm.stock --fresh",
        purposes=(*_LAB_WITH_TOOLS, "vm"),
    ),
    Suite(
        "stock-applications",
        "the tutorial, and hardened PostgreSQL and nginx, on stock Debian 13: an update, a restore and a reboot",
        full="python -m tests.vm.stock --applications",
        purposes=(*_LAB_WITH_TOOLS, "vm"),
    ),
    Suite(
        "stock-upgrade",
        "the same on a machine that the last release has set up, after `cluster upgrade`",
        full="python -m tests.vm.stock --upgraded",
        purposes=(*_LAB_WITH_TOOLS, "vm"),
    ),
    Suite(
        "floods",
        "a machine of 1 GiB with a slow disk, on which a container floods processes, memory, its log and the disk",
        full="python -m tests.vm.stock --floods",
        purposes=(*_LAB_WITH_TOOLS, "vm"),
    ),
    Suite(
        "cgroup2",
        "the node on cgroup v2 with the systemd driver, in an emulated machine",
        full="python -m tests.vm.node_tests",
        smallest="python -m tests.vm.node_tests tests/lab/runtime/test_cni.py",
        purposes=(*_LAB_WITH_TOOLS, "vm"),
    ),
    Suite(
        "arm64",
        "installing, the example and a volume backup on arm64, in an emulated machine",
        full="tests/vm/arm64.sh",
        purposes=("arm64",),
    ),
    Suite(
        "vagrant",
        "the Vagrantfile, with emulated machines",
        full="vagrant/emulate.sh",
        purposes=("emulation",),
    ),
)
