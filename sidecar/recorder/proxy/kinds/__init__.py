"""The I/O of the steps that are no plain HTTP calls. ``bridge.steps.kinds`` has their rules."""
