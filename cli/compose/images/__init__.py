"""Finds the exact image that each service is to run, and what that image declares."""
