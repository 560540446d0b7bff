"""A whole lab: its state, daemons, life cycle and faults; the counterpart of kind's `pkg/cluster`."""
