"""The gRPC services of a member. etcd's counterpart: etcdserver/api/v3rpc."""
