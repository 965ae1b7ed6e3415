"""An agent that runs the Python code of each request, and answers with its ``result``. It runs on Python 3.9."""

import ast
import asyncio
import concurrent.futures
import inspect
import json
import os
import threading
import traceback
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


def post(path, body=""):
    urllib.request.urlopen(f"https://shop.test/{path}", str(body).encode(), timeout=30).close()


async def evaluate(code):
    if inspect.iscoroutine(waiting := eval(code, shared)):
        await waiting


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *arguments):
        pass

    def do_POST(self):
        source = self.rfile.read(int(self.headers["Content-Length"]))
        try:
            code = compile(source, "agent.py", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
            ended = concurrent.futures.Future()  # with `gather`, the code is not in the background
            loop.call_soon_threadsafe(lambda: asyncio.gather(evaluate(code)).add_done_callback(ended.set_result))
            ended.result().result()
            answer = {"result": shared.pop("result", None)}
        except Exception:  # noqa: BLE001
            answer = {"error": traceback.format_exc()}
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())


if __name__ == "__main__":
    if os.environ.get("AGENT_LOOP") == "uvloop":
        asyncio.set_event_loop_policy(__import__("uvloop").EventLoopPolicy())
    shared, loop = {"post": post, "__name__": "agent"}, asyncio.new_event_loop()
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    print(server.server_port, flush=True)  # noqa: T201
    loop.run_forever()
