"""Published agents and A2A servers of many makers, each killed at every step of one conversation.

To add one, write its maker's documented set-up into ``programs/``, pin it in ``../pins``, and list it in
``catalog.py``.
"""
