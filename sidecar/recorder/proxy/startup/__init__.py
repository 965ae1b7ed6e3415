"""The variables, certificates and files with which an agent starts, so that its calls reach the proxy."""
