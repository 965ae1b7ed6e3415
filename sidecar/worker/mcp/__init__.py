"""``dhp-mcp``: the worker service as MCP tools, over stdio and streamable HTTP (docs/reference/mcp.md).

``tools`` translates the calls, ``connection`` holds one client's fences, and ``server`` and ``http`` serve them.
Only those last two import the ``mcp`` SDK, which is an extra.
"""
