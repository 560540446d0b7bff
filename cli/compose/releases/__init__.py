"""A project's releases: what tells them apart, and to which a rollback returns. Pure."""
