"""Keeps the machines of the original cluster out of one that was restored from its backup.

Both clusters have one CA, and a new master may have an old one's address. A node that is still at work for the original
would find none of its pods here, and stop them. So the restored cluster's machines have a group of their own.
"""

from __future__ import annotations

import grpc

from kybern import pki, reasons
from kybern.config.models import Tls
from kybern.findings import Finding, Next, Ref, Severity
from kybern.problems import problems
from kybern.rpc.credentials import peer_address, peer_identity
from kybern.rpc.registration import Admit, Context

_MACHINES = frozenset({pki.GROUP_NODES, pki.GROUP_MASTERS})
_SHOWN_SECONDS = 120.0
_REMEDY = "it belongs to the cluster that this one was restored from"


def guard_for(own: Tls) -> Admit | None:
    """The check of every gRPC call, for a master with this client certificate; None unless it is a restored one."""
    groups = pki.identity_of_pem(own.cert.read_bytes()).groups
    group = next((group for group in groups if group.startswith(pki.RESTORED_GROUP_PREFIX)), "")

    async def admit(context: Context) -> None:
        caller = peer_identity(context)
        if group in caller.groups or _MACHINES.isdisjoint(caller.groups):
            return
        name = caller.name.rpartition(":")[2]
        cause = f"The machine {name} at {peer_address(context)} is turned away: {_REMEDY}."
        step = Next("If the original is gone, join the machine again with a token and --force", "kybern token create")
        finding = Finding(reasons.ORIGINAL_MACHINE, cause, step, Ref("Machine", name), severity=Severity.WARNING)
        problems().report(finding, ttl=_SHOWN_SECONDS)
        # As from a master that is down: the caller tries its other masters, and leaves its pods alone.
        await context.abort(grpc.StatusCode.UNAVAILABLE, f"{name} is not a machine of this cluster: {_REMEDY}")

    return admit if group else None
