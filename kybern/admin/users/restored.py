"""Says which credentials work in a cluster that is restored from a backup. Pure."""

from __future__ import annotations

from kybern.api import resources
from kybern.api.helpers.accounts import DEFAULT_ACCOUNT
from kybern.api.helpers.credentials import REVOCATIONS, USERS_NAMESPACE
from kybern.backups.new_cluster import NewCluster
from kybern.bootstrap.certificates import ADMIN_USER


def notes_on_credentials(cluster: NewCluster) -> list[str]:
    """The notes for whoever restores it. A backup cannot know what was removed after it was made."""
    users = sorted(
        account.name
        for account in cluster.all("serviceaccounts")
        if account.namespace == USERS_NAMESPACE and account.name != DEFAULT_ACCOUNT
    )
    revoked = (cluster.system(resources.CONFIG_MAPS, REVOCATIONS).get("data") or {}).get(ADMIN_USER)
    copies = f"copies of admin.kubeconfig from after {revoked}" if revoked else "all copies of admin.kubeconfig"
    notes = [
        f"{copies} work in this cluster; `kybern user remove {ADMIN_USER}` revokes them",
        "service accounts, machines' certificates and CAs that were ended after the backup are valid again",
    ]
    if users:
        notes.insert(0, f"these users have access, even if they were removed after the backup: {', '.join(users)}")
    return notes
