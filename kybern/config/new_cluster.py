"""The settings in which a new cluster differs from an upgraded one.

An upgrade changes no behaviour unasked, so the defaults of `Cluster` are for files that were written before a setting
existed. `kybern init`, the tests' rigs and the reference take a new cluster's values from here.
"""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any

from kybern.config.models import NEW_IMAGE_KEEP_LAST, NEW_LEFTOVER_DAYS, Cluster

NEW_SETTINGS: Mapping[str, Any] = {
    "trusted_networks": [],
    "ingress_ipv6": True,
    "volume_backup_pause": "auto",
    "tenant_placement": "strict",
    "pod_confinement": "docker",
    "max_token_ttl": 365 * 86_400.0,
    "image_keep_last": NEW_IMAGE_KEEP_LAST,
    "leftover_days": NEW_LEFTOVER_DAYS,
    "public_addresses": "auto",
}


def new_cluster(**settings: Any) -> Cluster:
    """A new cluster's settings, with these on top. They are not validated."""
    return Cluster(**{**copy.deepcopy(NEW_SETTINGS), **settings})
