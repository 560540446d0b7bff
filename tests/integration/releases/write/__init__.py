"""Writes the archive of a release, with the daemons and commands of that release."""
