"""``dhp-conform``: a conformance suite that checks the worker guarantees against any store.

It covers five guarantees and 24 kinds of fault, each checked by one small function listed in ``catalog``. The
checks use only the public worker calls, so they can also be run against another library (see ``adapter``).
"""
