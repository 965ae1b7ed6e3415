// Google's ADK for TypeScript, and its A2A server.
import { FunctionTool, LlmAgent, toA2a } from "@google/adk";
import { z } from "zod";
import { description, pay, port } from "./shop.mjs";

const tools = [new FunctionTool({ name: "pay", description, parameters: z.object({ note: z.string() }), execute: pay })];
const agent = new LlmAgent({ name: "clerk", description, model: "gemini-2.5-flash", tools });
(await toA2a(agent, { host: "127.0.0.1", port, allowUnauthenticated: true })).listen(port, "127.0.0.1");
