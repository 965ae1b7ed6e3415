// Genkit with a history for each conversation, behind a small executor of the A2A SDK.
import { DefaultRequestHandler, InMemoryTaskStore } from "@a2a-js/sdk/server";
import { A2AExpressApp } from "@a2a-js/sdk/server/express";
import { googleAI } from "@genkit-ai/google-genai";
import express from "express";
import { genkit, z } from "genkit";
import { description, pay, port } from "./shop.mjs";

const ai = genkit({ plugins: [googleAI({ baseUrl: process.env.GOOGLE_GEMINI_BASE_URL })], model: "googleai/gemini-2.5-flash" });
const tools = [ai.defineTool({ name: "pay", description, inputSchema: z.object({ note: z.string() }) }, pay)];
const histories = new Map();
async function answer(prompt, context) {
  const response = await ai.generate({ prompt, tools, messages: histories.get(context) });
  histories.set(context, response.messages);
  return response.text;
}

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
