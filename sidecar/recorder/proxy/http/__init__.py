"""The steps that are HTTP calls: to models, MCP servers, other agents and any other service.

``parsing`` identifies a request, ``performers`` has the part of the road that depends on HTTP, and ``exchange``
streams a live answer.
"""
