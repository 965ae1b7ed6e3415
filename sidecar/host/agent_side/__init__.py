"""The work that needs the agent's processes or files, which may be in another container.

The sidecar calls these functions through ``client.AgentSideClient``, and the agent's keeper runs them. They
block, take and return plain data, and use only the packages in ``sidecar.launch.bundle.PACKAGES``.
"""
