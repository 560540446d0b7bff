"""What API objects mean, for components that must agree on it. The counterpart is k8s.io/component-helpers."""
