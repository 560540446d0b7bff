"""A node's part of volume backups: restic, hooks and directories. Velero's counterpart is its node agent.

The package is imported when a master first requests a step. On disk it keeps restic's cache, and records of pending
post-hooks, paused containers and temporary copies.
"""

# The folder for those records, in the node's data directory.
STATE = "backups"
