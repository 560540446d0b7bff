"""Images that the agent fetches for the runtime: pushed ones, and those behind mirrors and private CAs."""
