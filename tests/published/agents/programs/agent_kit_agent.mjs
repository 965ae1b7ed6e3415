// A network of Inngest's AgentKit, behind a small executor of the A2A SDK. It remembers no earlier turn.
import { DefaultRequestHandler, InMemoryTaskStore } from "@a2a-js/sdk/server";
import { A2AExpressApp } from "@a2a-js/sdk/server/express";
import { createAgent, createNetwork, createTool, openai } from "@inngest/agent-kit";
import express from "express";
import { z } from "zod";
import { description, pay, port } from "./shop.mjs";

const tools = [createTool({ name: "pay", description, parameters: z.object({ note: z.string() }), handler: pay })];
const model = openai({ model: "gpt-4o", baseUrl: process.env.OPENAI_BASE_URL });
const clerk = createAgent({ name: "clerk", system: description, model, tools });
const router = ({ lastResult }) => (!lastResult || lastResult.toolCalls.length ? clerk : undefined);
const network = createNetwork({ name: "office", agents: [clerk], router });
const answer = async (prompt) => (await network.run(prompt)).state.results.at(-1).output[0].content;

const url = `http://127.0.0.1:${port}/`;
const card = { name: "Clerk", description, url, version: "1", protocolVersion: "0.3.0", capabilities: {}, skills: [], defaultInputModes: ["text"], defaultOutputModes: ["text"] };
async function execute({ taskId, contextId, userMessage }, bus) {
  bus.publish({ kind: "task", id: taskId, contextId, status: { state: "working" }, history: [userMessage] });
  const parts = [{ kind: "text", text: await answer(userMessage.parts[0].text, contextId) }];
  bus.publish({ kind: "artifact-update", taskId, contextId, artifact: { artifactId: crypto.randomUUID(), parts } });
  bus.publish({ kind: "status-update", taskId, contextId, status: { state: "completed" }, final: true });
  bus.finished();
}
const handler = new DefaultRequestHandler(card, new InMemoryTaskStore(), { execute });
new A2AExpressApp(handler).setupRoutes(express()).listen(port, "127.0.0.1");
