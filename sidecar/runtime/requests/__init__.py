"""Clients' requests: sending messages, reading tasks and configuring push notifications.

It also adopts tasks that only the agent knows, and bypasses the journal during a store outage.
"""
