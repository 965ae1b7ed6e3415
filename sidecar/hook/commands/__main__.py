"""``python -I -S __main__.py DIRECTORY ABOUT PATH ARGUMENT...``; see ``stand_in.main``."""

import sys

sys.path.insert(0, __file__.rsplit("/", 2)[0])
__import__("commands.stand_in").stand_in.main(*sys.argv[1:])
