"""Container images: their names and formats, and pushing them to a cluster. The formats are the OCI's."""
