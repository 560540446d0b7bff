"""`driver.py` on a pretended cloud, whose metadata service is the lab's outside host. Nothing is sent to a real one."""

from __future__ import annotations

from ipaddress import ip_network

from node.network import metadata
from tests.lab.network import driver

SERVICE, SERVICE_V6 = "192.168.77.100", "fd00:77::100"

if __name__ == "__main__":
    metadata.NETWORKS = (ip_network(SERVICE), ip_network(SERVICE_V6))
    driver.main()
