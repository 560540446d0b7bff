"""Converts what a project mounts: decides what each folder and volume becomes, and reads the files to copy."""
