"""A deployment installs this as a package, because the hook tells a library's ids from the agent's own."""

import uuid


def new_id():
    return uuid.uuid4().hex
