"""Agent servers in Node, each with the configuration that its manual asks of a user."""

ALL = ()
