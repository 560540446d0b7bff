"""The subresources log, exec, attach, portforward and proxy. Kubernetes: pkg/registry/core/pod/rest."""
