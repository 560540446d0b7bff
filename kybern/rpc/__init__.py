"""gRPC between the daemons: server, TLS credentials, errors and the encoding of objects.

Kubernetes' components use REST; the nearest counterparts are etcd's `v3rpc` and `rpctypes`.
"""
