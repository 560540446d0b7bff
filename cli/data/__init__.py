"""The logic of the commands for backups, volumes and moves. The counterpart of Velero's command."""
