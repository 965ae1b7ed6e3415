"""Re-exports ``sidecar.testing.recording``."""

from sidecar.testing.recording import Frame, Json, Recording, from_raw, from_sdk

__all__ = ["Frame", "Json", "Recording", "from_raw", "from_sdk"]
