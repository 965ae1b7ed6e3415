"""Leads the connections of HTTP clients through the proxy."""
