import { defineAction } from "@agent-native/core/action";
import { z } from "zod";

export default defineAction({
  description: "Makes one step of an order, and returns its receipt.",
  schema: z.object({ item: z.string(), note: z.string() }),
  async run({ item, note }) {
    // guard:allow-env-credential — the address of the shop is no credential
    const response = await fetch(`${process.env.SHOP}/orders/${item}`, { method: "POST", body: note });
    return response.text();
  },
});
