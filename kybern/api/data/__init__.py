"""The table of Protobuf fields and its generator. The counterparts are Kubernetes' generated.proto files."""
