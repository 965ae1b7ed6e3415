// Strands for TypeScript with its default model, which is on Bedrock.
import { Agent, tool } from "@strands-agents/sdk";
import { A2AExpressServer } from "@strands-agents/sdk/a2a/express";
import { z } from "zod";
import { description, pay, port } from "./shop.mjs";

const tools = [tool({ name: "pay", description, inputSchema: z.object({ note: z.string() }), callback: pay })];
const agentFactory = () => new Agent({ tools });
await new A2AExpressServer({ agentFactory, name: "Clerk", description, port }).serve();
