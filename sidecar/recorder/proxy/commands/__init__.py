"""Records the commands that an agent starts. ``sidecar.hook.commands`` is the program at the other end.

``service`` decides whose command a program is, and ``session`` carries one through the recorder.
"""
