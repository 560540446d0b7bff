"""Administers the store and reads its snapshots; the counterpart of etcdctl and etcdutl."""
