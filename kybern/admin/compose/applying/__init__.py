"""What applying manifests would do to objects, data and neighbours, and what stands in its way."""
