"""A cluster of several hosts on one machine, in namespaces, for tests and demos; the counterpart of kind."""
