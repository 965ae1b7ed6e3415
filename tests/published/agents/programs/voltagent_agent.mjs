// VoltAgent and its A2A server. It remembers no earlier turn, since an A2A message names no user.
import { createOpenAICompatible } from "@ai-sdk/openai-compatible";
import { A2AServer } from "@voltagent/a2a-server";
import { Agent, VoltAgent, createTool } from "@voltagent/core";
import { honoServer } from "@voltagent/server-hono";
import { z } from "zod";
import { description, pay, port } from "./shop.mjs";

const provider = createOpenAICompatible({ name: "openai", baseURL: process.env.OPENAI_BASE_URL, apiKey: process.env.OPENAI_API_KEY });
const tools = [createTool({ name: "pay", description, parameters: z.object({ note: z.string() }), execute: pay })];
const clerk = new Agent({ id: "clerk", name: "Clerk", instructions: description, model: provider("gpt-4o"), tools });
new VoltAgent({
  agents: { clerk },
  a2aServers: { clerk: new A2AServer({ name: "clerk", version: "1.0.0", description }) },
  server: honoServer({ port, hostname: "127.0.0.1" }),
});
