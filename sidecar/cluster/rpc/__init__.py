"""Calls between sidecars: the messages, the method table, the client and the server.

Method names, field order and rejection codes are the peer protocol, which other releases must understand.
"""
