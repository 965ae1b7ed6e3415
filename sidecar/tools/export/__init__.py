"""``dhp-sidecar export``: writes a task's journal, unless it has secrets. It can replace them.

``layers`` reaches the texts inside encodings, and ``redaction`` knows where a journal has them.
"""
