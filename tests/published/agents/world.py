"""The model and the shop of one conversation: a turn that pays an invoice, and a turn that asks about it."""

import json
import re
import secrets

from tests.published.coding_agents.models import Answer
from tests.published.servers import Shop

PROMPTS = ("Pay the invoice {}.", "Which receipt did you get? My reference is {}.")
TOKEN = re.compile(r"tk[0-9a-f]{10}")


class Till(Shop):
    """Takes a payment with ``server.pay``."""

    def do_POST(self):
        self.answer(200, self.server.pay(self.body().decode()).encode())


class Conversation:
    """Every prompt, answer and receipt has a new token, so that any text shows where its parts came from.

    Attributes:
        steps: each model call and payment, as its name and the tokens that it has sent.
    """

    def __init__(self, during_step=lambda _: None):
        self._names, self._during_step = {}, during_step
        self.steps = []
        self.prompts = [text.format(self._token(f"prompt {at}")) for at, text in enumerate(PROMPTS, 1)]

    def _token(self, name):
        self._names[token := f"tk{secrets.token_hex(5)}"] = name
        return token

    def names_in(self, text):
        """Returns the names of its tokens in a text, which are equal in two conversations that went alike."""
        return [self._names[each] for each in TOKEN.findall(text) if each in self._names]

    def _step(self, name, text):
        self.steps.append((name, self.names_in(text)))
        self._during_step(len(self.steps))
        return self._token(name)

    def pay(self, body):
        return f"paid, with the receipt {self._step('payment', body)}"

    def reply(self, request, _):
        """Orders the payment, or answers with every token that the request has."""
        text = json.dumps(request)
        seen, key = self.names_in(text), secrets.token_hex(8)
        declared = (
            each.get("functionDeclarations") or [each.get("function", each)] for each in request.get("tools") or ()
        )
        tools = {each["name"]: each for group in declared for each in group}
        pay = next((each for each in tools if each.endswith("pay")), None)
        wants_code = "<code>" in text
        if (pay or wants_code) and not {"payment", "prompt 2"} & {*seen}:
            note = self._step("order", text)
            return (
                Answer(key, "", pay, {"note": note}) if pay else Answer(key, f"<code>print(pay({note!r}))</code>")
            )
        known = " ".join(dict.fromkeys(each for each in TOKEN.findall(text) if each in self._names))
        said = f"I know of {known}. Yours, {self._step('answer 2' if 'prompt 2' in seen else 'answer 1', text)}."
        if "final_answer" in tools:
            return Answer(
                key, "", "final_answer", dict.fromkeys(tools["final_answer"]["parameters"]["required"], said)
            )
        return Answer(key, f"<code>final_answer({said!r})</code>" if wants_code else said)
