"""Stored (0.6.0): takes the node ports from the load balancers of its Compose projects. Writes Services."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

import msgspec

from kybern.api import resources
from kybern.api.records.compose import node_ports
from kybern.api.wellknown import LABEL_COMPOSE_PROJECT
from kybern.client.interface import Client
from kybern.config.cloud import may_balance_elsewhere
from kybern.config.models import Cluster
from master.migrations.stored_settings import read_settings
from master.migrations.writes import attempt_all

_SETTINGS = ("cloud_provider", "load_balancer_addresses")


async def migrate(file: Mapping[str, Any], client: Client) -> None:
    """Send an empty patch for each such Service, because admission decides on the node ports at every write."""
    values = await read_settings(file, client)
    if may_balance_elsewhere(Cluster(**{name: values[name] for name in _SETTINGS if name in values})):
        return
    services = map(msgspec.json.decode, (await client.list(resources.SERVICES, labels=LABEL_COMPOSE_PROJECT)).items)
    names = (each["metadata"] for each in services if node_ports.is_left_to_cluster(each))
    await attempt_all(partial(client.patch, resources.SERVICES, each["name"], {}, each["namespace"]) for each in names)
