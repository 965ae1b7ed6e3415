"""The one reader of this host's processes and sockets: psutil, ``/proc`` and netlink. Every function blocks.

The keeper imports this package, so it uses only the packages in ``sidecar.launch.bundle.PACKAGES``. A command's
stand-in cannot import psutil, and reads the little that it needs in ``sidecar.hook.commands.processes``.
"""
