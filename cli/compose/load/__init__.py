"""Reads Compose files into a project: YAML, interpolation, short syntax, `include`, `extends` and merging."""
