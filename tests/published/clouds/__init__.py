"""The clouds' own clients with their default addresses: Bedrock over HTTP/2, and credentials that are renewed."""
