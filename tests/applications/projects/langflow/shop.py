"""A custom component, which the flow's agent uses as a tool."""

import os

import httpx
from lfx.custom import Component
from lfx.io import MessageTextInput, Output
from lfx.schema import Message


class Shop(Component):
    display_name = "Shop"
    description = "Makes one step of an order, and returns its receipt."
    inputs = [MessageTextInput(name="item", tool_mode=True), MessageTextInput(name="note", tool_mode=True)]  # noqa: RUF012
    outputs = [Output(name="receipt", display_name="Receipt", method="place_order")]  # noqa: RUF012

    async def place_order(self) -> Message:
        async with httpx.AsyncClient(timeout=120) as client:
            response = await client.post(f"{os.environ['SHOP']}/orders/{self.item}", content=self.note)
        return Message(text=response.text)
