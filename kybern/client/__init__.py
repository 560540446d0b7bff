"""The API client and the controller runtime: informers, work queues, events and leader election.

The counterpart is client-go. The interface to the store, its etcd client and encryption at rest are here too; in
Kubernetes those are in k8s.io/apiserver's `storage`.
"""
