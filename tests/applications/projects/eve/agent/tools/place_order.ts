import { defineTool } from "eve/tools";
import { z } from "zod";

export default defineTool({
  description: "Makes one step of an order, and returns its receipt.",
  inputSchema: z.object({ item: z.string(), note: z.string() }),
  async execute({ item, note }) {
    const response = await fetch(`${process.env.SHOP}/orders/${item}`, { method: "POST", body: note });
    return response.text();
  },
});
