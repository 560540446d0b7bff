"""The Deployment controller. The counterpart is `pkg/controller/deployment`."""
