"""Code shared by all of Kybern: API kinds, the wire contract, clients and small utilities."""

__version__ = "0.1.0"
