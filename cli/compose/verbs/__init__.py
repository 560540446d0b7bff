"""The verbs of `kybern compose`. Each one that changes a project observes, plans and executes."""
