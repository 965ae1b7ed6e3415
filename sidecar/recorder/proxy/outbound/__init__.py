"""The target's end of the proxy: connects, verifies and sends as the agent's own client would."""
