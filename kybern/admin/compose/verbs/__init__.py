"""What the verbs of `kybern compose` do besides applying a project."""
