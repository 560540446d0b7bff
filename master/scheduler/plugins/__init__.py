"""The plugin interface (`base.py`) and the built-in plugins. The counterpart is `pkg/scheduler/framework`."""
