"""An in-memory runtime for tests and simulated nodes: Kubernetes' fake CRI runtime, as kubemark uses it."""
