"""Runs generated projects on Docker Compose and on Kybern, and compares what their containers see and do."""
