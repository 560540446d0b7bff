"""Compares the Compose loader and converter with `docker compose config`: `python -m tests.compose FOLDER`."""
