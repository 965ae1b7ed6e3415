"""The two tools of every agent here: one without a side effect and one with."""

import os
import urllib.request


def lookup(text: str) -> str:
    """Look something up."""
    return f"facts about {text}"


def send_invoice(text: str) -> str:
    """Send an invoice."""
    with urllib.request.urlopen(os.environ["INVOICE_URL"], text.encode(), timeout=30) as answer:
        return answer.read().decode()
