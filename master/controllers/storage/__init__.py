"""Binding, provisioning, attaching and protecting volumes. The counterpart is `pkg/controller/volume`."""
