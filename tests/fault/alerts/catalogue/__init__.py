"""The faults, in a module for each area. Importing a module registers its faults."""

from tests.fault.alerts.catalogue import certificates, hosts, images, network, sites, store, volumes, workloads  # noqa: F401
