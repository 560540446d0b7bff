"""The steps of `kybern backup restore`: reading the destination, making a cluster or a namespace, and waiting."""
