"""Delivery of push notifications to clients' webhooks.

``HttpPushSender`` posts a task's events. ``Vault`` encrypts webhook configurations and client credentials before
they are journalled.
"""

from __future__ import annotations

from sidecar.relay.push.courier import HttpPushSender
from sidecar.relay.push.vault import Vault

__all__ = ["HttpPushSender", "Vault"]
