"""Team A fares the same with and without team B, whatever B asks for."""
