"""API workers: processes that serve the REST port of one master, where kube-apiserver has threads."""
