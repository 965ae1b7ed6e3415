"""A script for ``agent.py``: waits for the file ``go``, and then pays at a URL or appends to a file.

The place is the message's second word, unless the agent has the variable ``SHOP``.
"""

import os
import time
import urllib.request

note, beside, words = (globals()[name] for name in ("note", "beside", "words"))
note("ordering")
while not beside("go"):
    time.sleep(0.01)
place = os.environ.get("SHOP") or words[1].removeprefix("at:")
if place.startswith("http://"):
    urllib.request.urlopen(f"{place}/pay", b'{"item": "tea"}').read()
elif place != "nowhere":
    with open(place, "a") as ledger:  # noqa: PTH123
        ledger.write("tea\n")
result = "ordered"
