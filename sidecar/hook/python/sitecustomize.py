"""Python imports this module at start-up. It installs the hook, then runs the ``sitecustomize`` that it hides."""

import os
import sys


def _report(text, trace):  # type: ignore[no-untyped-def]
    """Has the sidecar log a line. The program's own output may be a tool's result."""
    try:
        import base64
        import http.client
        import urllib.parse

        user, _, address = os.environ["DHP_PROXY"].partition("://")[2].rpartition("@")
        connection = http.client.HTTPConnection(address, timeout=10)
        headers = {"Proxy-Authorization": "Basic " + base64.b64encode(user.encode()).decode()}
        query = urllib.parse.urlencode([("text", text), ("trace", trace)])
        connection.request("GET", "/.dhp/note?" + query, headers=headers)
        connection.getresponse().close()
        connection.close()
    except Exception:
        sys.stderr.write("dhp-sidecar: " + text + "\n")


def _start():  # type: ignore[no-untyped-def]  # any Python, however old, must be able to parse this file
    here = os.path.dirname(os.path.abspath(__file__))
    if sys.version_info >= (3, 9) and os.environ.get("DHP_PROXY"):
        try:
            __import__("_dhp_hook").install()
        except Exception as error:
            frames = __import__("traceback").extract_tb(sys.exc_info()[2])[::-1]
            trace = " < ".join(frame[2] + " (" + frame[0] + ":" + str(frame[1]) + ")" for frame in frames)
            _report("the hook could not be loaded into " + sys.executable + ": " + repr(error), trace)  # type: ignore[no-untyped-call]
    sys.path[:] = [each for each in sys.path if os.path.abspath(each) != here]
    own = sys.modules.pop("sitecustomize")
    try:
        __import__("sitecustomize")
    except ImportError as error:
        if getattr(error, "name", "sitecustomize") != "sitecustomize":
            raise
        sys.modules["sitecustomize"] = own


if __name__ == "sitecustomize":
    _start()  # type: ignore[no-untyped-call]
