"""``python -I -S __main__.py DIRECTORY ABOUT PATH ARGUMENT...``; see ``stand_in.main``."""

import sys
from importlib import import_module

sys.path.insert(0, __file__.rsplit("/", 2)[0])
import_module("commands.stand_in").main(*sys.argv[1:])
