"""A node that runs both replicas of a Deployment is rebooted, upgraded and removed, while visitors ask the Deployment.

It takes too long for CI:

    pytest -s tests/lab/machines/drains.py
"""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.machines import sites
from tests.lab.machines.asking import ADMIN, join_line, until_serving
from tests.lab.machines.hosts import CHECKOUT, Host, Site, wait_for
from tests.lab.machines.packages import WHEEL
from tests.lab.machines.reboots import BALANCER, powered
from tests.lab.visitors import PROGRAM, visited

pytestmark = [pytest.mark.lab, pytest.mark.timeout(1800)]

_PLACES = ADMIN + "kubectl get pods --output jsonpath='{.items[*].spec.nodeName}'"


@pytest.fixture(scope="module")
def machines(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """A master that is a node too, and a node. The Deployment has no disruption budget."""
    with sites.booted(tmp_path_factory, "m1", "n1") as site:
        m1, n1 = site["m1"], site["n1"]
        sites.install(n1, m1)
        m1("kybern install --node")
        sites.load_images(m1)
        init = f"kybern init --node --name m1 --address {m1.address} --set load_balancer_addresses={BALANCER}/32"
        n1(join_line(m1(init), "node"))
        until_serving(m1, 4)
        shutil.copy(Path(__file__).with_name("rebooted.yaml"), m1.root / CHECKOUT)
        with powered(site):
            yield site


def crowd(m1: Host) -> None:
    """Put both replicas on n1."""
    m1(ADMIN + "kubectl cordon m1 && kubectl apply --filename rebooted.yaml && kubectl delete pods --all", timeout=120)
    m1(ADMIN + "kubectl rollout status deployment/hello && kubectl uncordon m1", timeout=180)
    wait_for(lambda: m1(_PLACES).split() == ["n1", "n1"])


@pytest.mark.parametrize(
    ("host", "command"),
    [
        ("m1", ADMIN + "kybern cluster reboot n1"),
        ("n1", f"kybern upgrade --here --drain {WHEEL}"),
        # `kybern cluster remove` types these two on the machine.
        ("n1", "kybern reset --drain-only && kybern reset --yes --no-drain"),
    ],
    ids=["reboot", "upgrade", "removal"],
)
def test_no_request_fails(machines: Site, host: str, command: str) -> None:
    m1 = machines["m1"]
    crowd(m1)
    with visited(command, m1.outside(sys.executable, str(PROGRAM), BALANCER)) as visits:
        print(machines[host](command, timeout=600))
    assert m1(_PLACES).split() == ["m1", "m1"]
    assert visits.failures == []
