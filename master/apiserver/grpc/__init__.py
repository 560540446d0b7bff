"""The API over gRPC (kybern.v1.Objects), which node agents and the CLI use. Kubernetes has no counterpart."""
