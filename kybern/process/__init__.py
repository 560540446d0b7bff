"""What every daemon does to its own process: its event loop, log, memory and imports, and stall detection."""
