"""A worker's access to journals: its ``Store``, the write path, and the client for a store behind a sidecar."""
