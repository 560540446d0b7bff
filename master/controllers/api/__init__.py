"""Controllers of the API itself: CRDs, APIServices, namespaces, quotas, policies and storage versions.

In Kubernetes they are in kube-apiserver and in `pkg/controller/{namespace,resourcequota,storageversionmigrator}`.
"""
