"""``dhp-sidecar completion``: prints a script with which a shell completes commands, flags and file names.

The script is generated from the parser and is static, so pressing Tab starts no Python.
"""

from __future__ import annotations

import argparse

from sidecar.base.util.command_line import print_line
from sidecar.ops.arguments import Actions, add_command, all_arguments

_ABOUT = "print the script that lets a shell complete commands and flags"
_INSTALL = """\
save the script (create its directory first), and again after an upgrade:
  bash  dhp-sidecar completion bash > ~/.dhp-sidecar.bash
        in ~/.bashrc: source ~/.dhp-sidecar.bash
  zsh   dhp-sidecar completion zsh > ~/.zfunc/_dhp-sidecar
        in ~/.zshrc, before compinit: fpath=(~/.zfunc $fpath)
  fish  dhp-sidecar completion fish > ~/.config/fish/completions/dhp-sidecar.fish"""

# Arguments that take a path although their metavar does not say so.
_FILES = ("store.url", "source", "file", "program")
_DIRECTORIES = ("dir", "record.directory", "workspace.directory")


def add(commands: Actions) -> None:
    """Adds the ``completion`` command."""
    add_command(commands, "completion", _ABOUT, _INSTALL).add_argument("shell", choices=("bash", "zsh", "fish"))


def print_script(parser: argparse.ArgumentParser, shell: str) -> int:
    """Prints the script for a shell. It changes the parser's arguments, so the parser must not be used again."""
    import shtab  # noqa: PLC0415 - no other command needs it

    for argument in all_arguments(parser):
        metavar = str(argument.metavar)
        if metavar.startswith("DIR") or argument.dest in _DIRECTORIES:
            vars(argument)["complete"] = shtab.DIRECTORY
        elif metavar.startswith("FILE") or argument.dest in _FILES:
            vars(argument)["complete"] = shtab.FILE
        elif "|" in metavar and not metavar.isupper():  # the values of an option, which ``config`` checks
            argument.choices = metavar.split("|")
    print_line(shtab.complete(parser, shell))
    return 0
