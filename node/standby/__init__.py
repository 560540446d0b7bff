"""Serves cluster DNS and the relays on loopback while no agent does. docs/design/network.md has the design."""
