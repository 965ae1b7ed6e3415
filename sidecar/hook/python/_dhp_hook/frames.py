"""The kinds of frame that the hook and the sidecar exchange while this process carries out a step.

``sidecar/recorder/proxy/kinds/functions.py`` explains them.
"""

# To the sidecar.
CALL, GAVE_UP = b"c", b"n"
OUTCOME, UNSTORABLE, INTERRUPTED, HANDING_OVER = b"r", b"o", b"i", b"h"
RECEIVED, UNUSABLE = b"k", b"u"
# From the sidecar.
GO, RECORDED, REFUSAL, COMMITTED = b"g", b"a", b"e", b"d"
UNRECORDED, TOKENS, EXECUTE = b"p", b"m", b"x"
