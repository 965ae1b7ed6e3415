"""The fake model under its providers' real names, with TLS, WebSockets and log-ins. It needs a namespace."""

import base64
import hashlib
import json
import secrets
import ssl

from sidecar.base.net.certs import Authority
from tests.published import isolation
from tests.published.coding_agents.models import APIS, Answer, Model
from tests.published.servers import Server

HOSTS = (
    "api.anthropic.com", "api.openai.com", "chatgpt.com", "generativelanguage.googleapis.com",
    "cloudcode-pa.googleapis.com", "oauth2.googleapis.com", "www.googleapis.com",
)  # fmt: skip
ACCOUNT = {
    "/tokeninfo": {"expires_in": 3600, "scope": "https://www.googleapis.com/auth/cloud-platform"},
    "/backend-api/wham/accounts/check": {
        "accounts": [
            {
                "id": "ada",
                "workspace_backend_origin": "https://chatgpt.com",
                "account_routing_override": "NO_CONSTRAINT",
            }
        ]
    },
    "/oauth2/v2/userinfo": {"email": "ada@example.com"},
    "/v1internal:loadCodeAssist": {"currentTier": {"id": "standard-tier"}, "cloudaicompanionProject": "shop"},
}
"""The answers about the user's account, by path."""
_ASIDE = json.dumps({
    "reasoning": "", "model_choice": "pro", "next_speaker": "user", "complexity_reasoning": "",
    "complexity_score": 90,
})  # fmt: skip
_WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"  # RFC 6455, 1.3


def certify(directory, hosts):
    """Writes a new CA to ``ca.pem``, and its certificate for some hosts with their key to ``server.pem``.

    Returns the variables with which clients trust the CA.
    """
    authority = Authority.create("Fake providers")
    pair = authority.issue("provider", hosts)
    (directory / "ca.pem").write_bytes(authority.pair.cert)
    (directory / "server.pem").write_bytes(pair.cert + pair.key)
    names = ("SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS", "REQUESTS_CA_BUNDLE")
    return dict.fromkeys(names, str(directory / "ca.pem"))


class Provider(Model):
    """Like ``Model``. It answers by itself what an agent asks besides its task."""

    def do_POST(self):
        if any(name in self.path for name in APIS) and "count_tokens" not in self.path:
            super().do_POST()
        else:
            self.body()
            self._answer_other()

    def do_GET(self):
        if self.headers.get("Upgrade", "").lower() == "websocket":
            self._serve_websocket()
        else:
            self._answer_other()

    do_HEAD = do_GET

    def reply(self, request):
        """Gemini CLI asks a small model which model to use, and who speaks next."""
        if request.get("request", request).get("generationConfig", {}).get("responseMimeType"):
            self.server.asides.append(request)
            return Answer(secrets.token_hex(12), _ASIDE)
        return super().reply(request)

    def _answer_other(self):
        path = self.path.partition("?")[0]
        self.server.others.append(f"{self.command} {self.headers['Host']}{path}")
        if path in ACCOUNT or path.startswith("/v1internal:"):
            self.send(ACCOUNT.get(path, {}))
        else:
            self.answer(404)

    def _serve_websocket(self):
        """Serves OpenAI's Responses. A request has only the items that follow its previous response."""
        self.server.others.append(f"WEBSOCKET {self.headers['Host']}{self.path}")
        digest = hashlib.sha1((self.headers["Sec-WebSocket-Key"] + _WEBSOCKET_GUID).encode()).digest()
        self.send_response(101)
        self.send_header("Upgrade", "websocket")
        self.send_header("Connection", "Upgrade")
        self.send_header("Sec-WebSocket-Accept", base64.b64encode(digest).decode())
        self.end_headers()
        self.close_connection, items = True, []
        while text := self._receive_text():
            request = json.loads(text)
            items = request["input"] = items * bool(request.get("previous_response_id")) + request["input"]
            if request.get("generate") is False:  # it only warms the connection up
                events = [json.dumps({"type": "response.completed", "response": {"id": "resp_warm"}})]
            else:
                self.server.seen.append([self.path, request, dict(self.headers)])
                events = [each.partition("data: ")[2] for each in APIS["/responses"](self.reply(request))]
                items = items + json.loads(events[-1])["response"]["output"]
            for each in events:
                size = bytes([len(each)]) if len(each) < 126 else b"\x7e" + len(each).to_bytes(2)
                self.wfile.write(b"\x81" + size + each.encode())

    def _receive_text(self):
        """Returns the next frame's text, or nothing if it is of another kind."""
        if self.rfile.read(1) != b"\x81":
            return b""
        size = self.rfile.read(1)[0] & 0x7F
        size = size if size < 126 else int.from_bytes(self.rfile.read(2 if size == 126 else 8))
        mask = self.rfile.read(4)
        return bytes(each ^ mask[at % 4] for at, each in enumerate(self.rfile.read(size)))


class Providers(Server):
    """Serves port 443 of some hosts. Use it like ``Server(Model)``.

    Attributes:
        env: the variables with which an agent trusts it.
        asides: the model calls that it has answered by itself.
        others: the requests that were no model calls.
    """

    def __init__(self, directory, handler=Provider, hosts=HOSTS):
        isolation.resolve(hosts)
        self.env, self.asides, self.others = certify(directory, hosts), [], []
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(directory / "server.pem")
        super().__init__(handler, tls, 443, isolation.ADDRESS)
