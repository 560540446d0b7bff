"""The pod state machine's types and pure rules (restarts, back-off, resize): part of the kubelet's `kuberuntime`."""
