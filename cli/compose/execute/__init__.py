"""The operations that plans consist of, and the session that runs them. Each operation also describes itself."""
