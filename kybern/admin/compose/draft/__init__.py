"""Makes of a conversion the manifests that an apply sends, in which unchanged services stay as they run."""
