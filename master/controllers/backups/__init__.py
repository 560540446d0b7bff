"""Backs up, restores and moves the volumes of the built-in provisioner. The counterpart is Velero's file system backup.

Masters decide and hold the credentials; nodes run restic. Only `controller` is imported before the first use.
"""
