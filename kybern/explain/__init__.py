"""The explanations that masters and commands both make or read. `master.explain` has those of objects."""
