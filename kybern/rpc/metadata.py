"""gRPC metadata that daemons agree on."""

# In the initial metadata of `NodeAgent.PortForward`: the pod has accepted the connection.
CONNECTED = "kybern-connected"
