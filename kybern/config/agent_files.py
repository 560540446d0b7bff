"""The files in an agent's data directory that the host's commands use too. The agent writes them."""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from kybern.config import settings
from kybern.config.addresses import split_literal
from kybern.config.models import NodeConfig

log = logging.getLogger(__name__)

# The gRPC addresses of the cluster's masters, as the API last listed them.
MASTERS_FILE = "masters.json"
# The machine's claim on its Node. Joining removes it, so that a machine that was superseded may register again.
CLAIM = "claim.json"
# The revoked certificates, as the API last listed them.
REVOCATIONS_FILE = "revocations.json"
# The latest decisions about how long data is kept, beside the saved settings.
RETENTION_FILE = "retention"
# What must not come along when the host joins another cluster, or under another name.
OF_MEMBERSHIP = (MASTERS_FILE, REVOCATIONS_FILE, RETENTION_FILE, settings.KEY)


def learned_masters(data_dir: Path) -> list[str]:
    """The masters that the agent has saved; empty if it has saved none, or the file is damaged."""
    path = data_dir / MASTERS_FILE
    try:
        saved = msgspec.json.decode(path.read_bytes(), type=list[str])
        for address in saved:
            split_literal(address)
    except FileNotFoundError:
        return []
    except (OSError, ValueError, msgspec.MsgspecError) as error:
        log.warning("%s cannot be read, so only the masters in node.yaml are known: %s", path, error)
        return []
    return saved


def master_addresses(node: NodeConfig) -> list[str]:
    """Where a node looks for a master. Those of its configuration come last: all may have been replaced since."""
    return list(dict.fromkeys([*learned_masters(node.data_dir), *node.masters]))
