"""Kybern on stock Debian, used as its manual says. `python -m tests.vm.stock --help` has the options."""
