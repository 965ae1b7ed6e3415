"""Clients' requests: sending messages, reading tasks and configuring push notifications.

It also forwards the requests that the agent answers itself, and bypasses the journal during a store outage.
"""
