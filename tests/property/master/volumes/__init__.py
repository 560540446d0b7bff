"""A seeded simulation of all that happens to volumes. docs/design/restores.md says what it shows."""
