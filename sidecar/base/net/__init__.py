"""Network helpers that several packages share: HTTP servers, TLS, the DNS cache and the egress policy."""
