"""What every daemon does to its own process: its event loop, log, memory, imports and decoding, and stall detection."""
