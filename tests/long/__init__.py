"""The suites that take too long for every change, behind one command: `python -m tests.long`."""
