"""The code that runs in the measured agent. It imports nothing of the product, whose commit varies."""
