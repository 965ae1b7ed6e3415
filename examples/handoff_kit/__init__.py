"""An example of an effect that happens exactly once across a worker crash.

One worker commits a receipt and is killed. A second worker finishes the handoff without writing another receipt.
"""
