// Mastra's server on Express, with its memory in SQLite.
import { Mastra } from "@mastra/core";
import { Agent } from "@mastra/core/agent";
import { createTool } from "@mastra/core/tools";
import { MastraServer } from "@mastra/express";
import { LibSQLStore } from "@mastra/libsql";
import { Memory } from "@mastra/memory";
import { InMemoryTaskStore } from "@mastra/server/a2a/store";
import express from "express";
import { z } from "zod";
import { description, pay, port } from "./shop.mjs";

const clerk = new Agent({
  id: "clerk",
  name: "Clerk",
  instructions: description,
  model: { id: "local/gpt-4o", url: process.env.OPENAI_BASE_URL, apiKey: process.env.OPENAI_API_KEY },
  tools: { pay: createTool({ id: "pay", description, inputSchema: z.object({ note: z.string() }), execute: pay }) },
  memory: new Memory(),
});
const mastra = new Mastra({ agents: { clerk }, storage: new LibSQLStore({ id: "store", url: "file:./mastra.db" }) });
const app = express().use(express.json());
await new MastraServer({ app, mastra, taskStore: new InMemoryTaskStore() }).init();
app.listen(port, "127.0.0.1");
