"""Network helpers that several packages share: HTTP servers, the DNS cache and the egress policy."""
