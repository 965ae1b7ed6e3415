"""The TCP transport, under dhp-protocol's name for the module."""

from sidecar.worker.shipping.server import TransportServer
from sidecar.worker.shipping.settings import DEFAULT_PORT, DHPConfig
from sidecar.worker.shipping.shipper import NetShipper

__all__ = ["DEFAULT_PORT", "DHPConfig", "NetShipper", "TransportServer"]
