"""Carries revocations into a cluster that is restored from a backup, and says which credentials work there. Pure.

A revocation is an entry in a ConfigMap, by which the masters refuse the credentials of a removed user or machine. A
backup lacks the revocations that were made after it, so a restore would make those credentials valid again.
`cli.data.backups.restoring.cluster` calls this module before it creates the new cluster's store. A `NewCluster`
holds the objects of one backup in memory.
"""

from __future__ import annotations

from kybern.api import resources
from kybern.api.records.users.accounts import DEFAULT_ACCOUNT
from kybern.api.records.users.credentials import REVOCATIONS, USERS_NAMESPACE, undone_revocations
from kybern.api.records.users.makers import revocation_key
from kybern.backups.restore.new_cluster import NewCluster
from kybern.bootstrap.certificates import ADMIN_USER


def carry_revocations_over(newest: NewCluster, cluster: NewCluster) -> None:
    """Add the revocations of the `newest` backup to `cluster`, the older backup that is being restored."""
    stored = _revocations_in(cluster)
    if missing := undone_revocations(_revocations_in(newest), stored, cluster.now):
        cluster.put_system(resources.CONFIG_MAPS, REVOCATIONS, stored | missing)


def _revocations_in(cluster: NewCluster) -> dict[str, str]:
    return cluster.system(resources.CONFIG_MAPS, REVOCATIONS).get("data") or {}


def notes_on_credentials(cluster: NewCluster) -> list[str]:
    """Return notes on the credentials that work in a restored cluster, whose backup lacks any later revocation."""
    revocations = _revocations_in(cluster)
    users = sorted(
        account.name
        for account in cluster.all("serviceaccounts")
        if account.namespace == USERS_NAMESPACE
        and account.name != DEFAULT_ACCOUNT
        and revocation_key(account.metadata.get("uid", "")) not in revocations
    )
    revoked = revocations.get(ADMIN_USER)
    copies = f"copies of admin.kubeconfig from after {revoked}" if revoked else "all copies of admin.kubeconfig"
    notes = [
        f"{copies} work in this cluster; `kybern user remove {ADMIN_USER}` revokes them",
        "service accounts, machines' certificates and CAs that were revoked after the backup are valid again",
    ]
    if users:
        notes.insert(0, f"these users have access, even if they were removed after the backup: {', '.join(users)}")
    return notes
