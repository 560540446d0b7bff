"""The routes for a snapshot of the store and for joining machines.

With them, a command needs only a kubeconfig, and no access to a master's files.
"""

from __future__ import annotations

from kybern.api.types.base import View

SNAPSHOT_PATH = "/kybern/v1/store/snapshot"
JOINING_PATH = "/kybern/v1/joining"


class JoinTarget(View):
    """The answer at `JOINING_PATH`: where a new machine can join, and the CA that it must trust."""

    # HOST:PORT at which this master lets machines join; empty if it does not.
    address: str
    # The content of the master's `ca.crt`.
    authority: str
