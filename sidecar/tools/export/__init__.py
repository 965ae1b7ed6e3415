"""``dhp-sidecar export``: writes a task's journal, warns of the secrets in it, and can replace them.

``layers`` reaches the texts inside encodings, and ``redaction`` knows where a journal has them.
"""
