"""Fake model providers that refuse what the real ones refuse. They need only the standard library.

    def script(transcript):
        if transcript.results:
            return Reply(f"done: {transcript.results[-1].text}")
        return Reply(calls=[Call("pay", {"amount": 3})])

    with Provider(script, reasoning=True) as provider:
        run_agent(env=provider.env)
    assert not provider.refusals

One server speaks every API, and chooses by the request's path. Each API has a module with three functions:
``read`` checks a request and returns its transcript, ``answer`` returns the response's body, and ``events``
cuts that body into a stream.
"""

from tests.providers.server import Exchange, Provider
from tests.providers.transcript import Call, Message, Refusal, Reply, Result, Transcript

__all__ = ["Call", "Exchange", "Message", "Provider", "Refusal", "Reply", "Result", "Transcript"]
