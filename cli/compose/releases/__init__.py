"""A project's releases: what tells them apart, which of them have worked, and to which a rollback returns. Pure."""
