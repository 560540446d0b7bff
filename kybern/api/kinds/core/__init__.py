"""The kinds of the core group (`v1`). The counterpart is Kubernetes' pkg/registry/core."""
