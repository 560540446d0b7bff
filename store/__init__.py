"""The replicated key-value store, which speaks etcd's v3 API. Its counterpart is etcd."""
