"""The masters' part in replicated volumes: where the copies are, and which of them the pods use."""
