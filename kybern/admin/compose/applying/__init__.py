"""Applying a converted project: the plan, the changes, the rollout, and the way back."""
