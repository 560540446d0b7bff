"""The gRPC services on a runtime's socket. Docker's backend uses them too, where containerd has its images."""
