"""The connection between two sidecars: handshake, authenticated channel and framing.

It carries bytes; ``cluster.rpc`` gives them their meaning.
"""
