"""Checks of the source code that keep what tenants write away from paths, commands and slow patterns."""
