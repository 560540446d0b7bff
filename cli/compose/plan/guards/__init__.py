"""The guards of a plan. Each compares the goal with what was observed, and may stop the command. Pure."""
