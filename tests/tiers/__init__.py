"""Runs a tier of the tests: `make check`, `make test` and `make test-slow`."""
