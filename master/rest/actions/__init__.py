"""`/kybern/v1/actions`: runs a few `kybern` commands for the dashboard, each with the token of its user."""
