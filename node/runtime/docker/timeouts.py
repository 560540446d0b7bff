"""Seconds to wait for a Docker engine. One under load takes its time; one that hangs must be noticed all the same."""

REQUEST = 20.0
START = 60.0
HEALTH = 5.0
CONNECT = 5.0
# For the head of an answer that streams.
STREAM_START = 30.0
# For a container that the engine has locked.
LOCKED = 3.0
# For a command to have a process.
EXEC_START = 10.0
# An event stream is silent for hours when nothing happens; an engine that hangs is silent as well.
EVENTS_IDLE = 5.0
