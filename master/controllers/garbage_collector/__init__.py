"""Deletes objects whose owners are gone. The counterpart is `pkg/controller/garbagecollector`."""
