// Speaks only HTTP/2, and passes each request to a server of HTTP/1.1: `http2_front.mjs PEM ADDRESS URL`.
import { readFileSync } from "node:fs";
import { request } from "node:http";
import { createSecureServer } from "node:http2";

const [file, address, url] = process.argv.slice(2);
createSecureServer({ cert: readFileSync(file), key: readFileSync(file) }, (asked, response) => {
  const reply = (answer) => answer.pipe(response.writeHead(200, { "content-type": "application/vnd.amazon.eventstream" }));
  asked.pipe(request(url + asked.url, { method: "POST" }, reply));
}).listen(443, address, () => console.log("ready"));
