"""Generated histories of Compose commands, edits by hand and restores, checked against Compose's promises."""
