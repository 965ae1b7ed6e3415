// Strands for TypeScript, and its Express server.
import { Agent, tool } from "@strands-agents/sdk";
import { A2AExpressServer } from "@strands-agents/sdk/a2a/express";
import { OpenAIModel } from "@strands-agents/sdk/models/openai";
import { z } from "zod";
import { description, pay, port } from "./shop.mjs";

const tools = [tool({ name: "pay", description, inputSchema: z.object({ note: z.string() }), callback: pay })];
const agentFactory = () => new Agent({ model: new OpenAIModel({ api: "chat", modelId: "gpt-4o" }), tools });
await new A2AExpressServer({ agentFactory, name: "Clerk", description, port }).serve();
