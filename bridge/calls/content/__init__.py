"""Reads the bodies of requests and answers."""
