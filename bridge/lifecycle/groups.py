"""The default group of a launched agent, and the groups whose open tasks it adopts.

Unrelated agents meet in the default store, and many keep their framework's default name. One command may be two
agents as well, told apart only by a variable, and those serve their clients on two ports. So the group is named
after the card, the command and the port.
"""

from __future__ import annotations

from typing import Final

from bridge.jsontext import Json

OF_COMMAND: Final = " of command "
_ON_PORT: Final = " on port "
_IDENTITY: Final = ("name", "description", "version", "skills")


def group_of_command(name: str, program: str, port: int) -> str:
    """Returns the group of the agent with this name, which ``program`` identifies and ``port`` serves."""
    return f"{name}{OF_COMMAND}{program}{_ON_PORT}{port}"


def agent_name(group: str) -> str:
    """Returns a group's name without its command and port."""
    return group.partition(OF_COMMAND)[0]


def differs_only_in_command(group: str, other: str) -> bool:
    """Returns whether two groups have one agent's name and one port. Port 0 is a new one at each start."""
    ports = {name.partition(OF_COMMAND)[2].partition(_ON_PORT)[2] for name in (group, other)}
    return group != other and agent_name(group) == agent_name(other) and len(ports) == 1 and not ports & {"", "0"}


def is_same_card(card: Json, other: Json) -> bool:
    """Returns whether two cards describe one agent. Its addresses may change with each start."""
    return all(card.get(member) == other.get(member) for member in _IDENTITY)


def is_of_other_command(group: str, program: str) -> bool:
    """Returns whether a group is named after another command than ``program``."""
    return OF_COMMAND in group and f"{OF_COMMAND}{program}{_ON_PORT}" not in group
