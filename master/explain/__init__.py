"""Explains why an object is not ready (`kybern why`) and where a change's time went (`kybern timeline`).

Kubernetes has no counterpart; the nearest is `kubectl describe`.
"""
