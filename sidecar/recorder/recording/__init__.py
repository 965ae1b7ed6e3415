"""Records and replays the steps of a run: the I/O around the machine in ``bridge.steps``.

The proxy carries requests and answers. This package reads and writes their journal entries, and keeps the time.
"""
