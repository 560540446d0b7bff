"""The comparison of control planes, with scripted pod statuses in place of node agents."""
