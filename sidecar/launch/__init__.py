"""Keeps an agent running below a keeper process: starts it, finds its card, and restarts it when it dies.

Under ``run -- COMMAND`` the sidecar starts the keeper (``launcher``). With ``--attach`` the keeper is started in
the agent's place, perhaps in another container (``attach``), and connects to the sidecar (``attached``).
``supervision`` is the same for both.
"""
