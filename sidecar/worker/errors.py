"""The worker API's errors under the names that dhp-protocol gives them (docs/reference/dhp-protocol.md)."""

from sidecar.base.errors import (
    ApprovalDenied,
    ApprovalRequired,
    BadInput,
    BudgetExhausted,
    CapabilityDenied,
    Fenced,
    Held,
    OwnershipError,
    SidecarError,
    StateError,
    TamperError,
    TransportError,
    UnknownHandoff,
    ValidationError,
)

DHPError = SidecarError
LeaseLost = FencingError = Fenced
OwnershipLost = Held
BudgetExceeded = BudgetExhausted
OversizePayload = BadInput

__all__ = [
    "ApprovalDenied", "ApprovalRequired", "BudgetExceeded", "CapabilityDenied", "DHPError", "FencingError",
    "LeaseLost", "OversizePayload", "OwnershipError", "OwnershipLost", "StateError", "TamperError",
    "TransportError", "UnknownHandoff", "ValidationError",
]  # fmt: skip
