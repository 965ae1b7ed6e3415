"""One payment with Stripe's SDK, as a ``script:`` of the launcher's test agent. It can wait to be killed."""

# ruff: noqa: F821 - the agent provides note, beside and words

import logging
import time

import stripe

given = dict(word.split("=", 1) for word in words if "=" in word)


def reach(point):
    if point == given["stop"]:
        note("stopped")
        while not beside("go"):
            time.sleep(0.01)


class Retries(logging.Handler):
    def emit(self, record):
        if "Initiating retry" in record.getMessage():
            reach("between")


stripe.enable_telemetry = False
logging.getLogger("stripe").setLevel(logging.INFO)
logging.getLogger("stripe").addHandler(Retries())
client = stripe.StripeClient("sk_test_fake", base_addresses={"api": given["api"]}, max_network_retries=2)
reach("before")
result = client.v1.payment_intents.create({"amount": 5, "currency": "eur"}).id
reach("after")
