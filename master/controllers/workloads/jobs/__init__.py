"""The Job controller. The counterpart is `pkg/controller/job`."""
