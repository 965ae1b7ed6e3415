"""The one tool of every Python agent."""

import os
from urllib.request import urlopen

PORT = int(os.environ["PORT"])


def pay(note: str) -> str:
    """Pays an invoice.

    Args:
        note: The text on the payment.
    """
    with urlopen(f"{os.environ['SHOP']}/pay", note.encode()) as answer:
        return answer.read().decode()
