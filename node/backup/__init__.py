"""A node's part of volume backups: restic, hooks and directories. Velero's counterpart is its node agent.

It is imported when a master first asks for it, and keeps no state but restic's cache.
"""
