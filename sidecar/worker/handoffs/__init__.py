"""The operations on a handoff, from its dispatch and claim to its effects, approvals and result."""
