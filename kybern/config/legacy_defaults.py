"""Stored (0.6.0): carries the settings of a cluster of that release or an earlier one over to today's defaults. Pure.

Those releases gave nine settings a second default, which held where a host's file lacked the setting. The first of the
masters' migrations (`master/migrations/table.py`) stores what `migrated` returns, and so does a restore of a backup.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kybern.config import yaml_file
from kybern.config.models import KEEP_LEFTOVERS, MAX_IMAGES, Cluster
from kybern.document import Document

# The old values that stay, because today's defaults would delete data or open addresses.
_KEPT: Mapping[str, Any] = {
    "image_keep_last": MAX_IMAGES,
    "leftover_days": KEEP_LEFTOVERS,
    "public_addresses": "never",
    "ingress_ipv6": False,
}
# The old values that stay only if a user has chosen them.
REPLACED: Mapping[str, Any] = {
    "trusted_networks": ["0.0.0.0/0", "::/0"],
    "volume_backup_pause": "never",
    "tenant_placement": "lenient",
    "pod_confinement": "runtime",
    "max_token_ttl": 0.0,
}
# This value of two settings stood for the old default, with a warning.
UNDECIDED = "undecided"


def file_settings(data: bytes) -> Document:
    """Return the `cluster` section of a host's valid file as it is written there, without any default."""
    return dict(yaml_file.parse(data).get("cluster") or {})


def migrated(file: Mapping[str, Any], stored: Mapping[str, Any]) -> Document:
    """Return the stored settings with the values that must outlast the change of the defaults.

    `file` is the result of `file_settings` for a master. A value that it names is stored too, unless it is today's
    default, because the nodes' files of those releases lack these settings.
    """
    old, today = {**_KEPT, **REPLACED}, Cluster()
    # Since 0.4.0, a new cluster's file names nearly all nine, and leaves out those that a user set to the old value.
    lacking_were_chosen = 2 * len(file.keys() & old.keys()) > len(old)
    values = {"public_address_of": {}, **(old if lacking_were_chosen else _KEPT)}
    values |= {name: file[name] for name in (*old, "public_address_of") if name in file}
    result = {name: value for name, value in values.items() if value != getattr(today, name)} | dict(stored)
    result |= {name: value for name, value in old.items() if result.get(name) == UNDECIDED}
    if of_file := values["public_address_of"]:
        result["public_address_of"] = {**of_file, **result["public_address_of"]}
    return result
