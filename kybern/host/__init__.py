"""Installs what a host needs, and drains a node; the counterpart of Kubernetes' packages and of `kubectl drain`.

Daemons use these modules, or scripts run them by name (`python -m`), also on hosts with another version of Kybern.
"""
