"""A cipher gives a re-run no second ciphertext for a replayed nonce. The agents write theirs to a log."""

from pathlib import Path

import pytest

from tests.integration.local.conftest import AGENT
from tests.integration.support.origin import Handler, origin
from tests.matrix import matrix
from tests.overlay import overlay

HERE = Path(__file__).parent
PYTHON = """
    import hashlib, secrets
    from cryptography.fernet import Fernet
    from cryptography.hazmat.primitives.ciphers import Cipher, CipherContext, aead, algorithms, modes
    key, nonce, text = bytes(32), os.urandom(12), str({text}).encode()
    post("{url}/nonce", nonce.hex())
    {cipher}
    note("sealed", value=["{name}", sealed.hex()])
    post("{url}/done", "{name}")
    hold()
"""
NODE = """
    const crypto = require('node:crypto'), os = {{ getpid: () => process.pid }};
    const post = async (path, body) => (await fetch('{url}' + path, {{ method: 'POST', body }})).text();
    const [key, nonce, text] = [Buffer.alloc(32), crypto.randomBytes(12), Buffer.from(String({text}))];
    const gcm = (iv) => crypto.createCipheriv('aes-256-gcm', key, iv);
    const webKey = await crypto.subtle.importKey('raw', key, 'AES-GCM', false, ['encrypt']);
    await post('/nonce', nonce.toString('hex'));
    note('sealed', ['{name}', Buffer.from(await {cipher}).toString('hex')]);
    await post('/done', '{name}');
    await hold();
"""
WITH_SENT_NONCE = {
    "cryptography": [
        "sealed = aead.AESGCM(key).encrypt(nonce, text, None)",
        "sealed = aead.ChaCha20Poly1305(hashlib.sha256(nonce).digest()).encrypt(bytes(12), text, None)",
        (
            "c = Cipher(algorithms.AES(key), modes.GCM(nonce)).encryptor(); assert isinstance(c, CipherContext); "
            "sealed = c.update(text) + c.finalize() + c.tag"
        ),
    ],
    "node": [
        "gcm(nonce).update(text)",
        "require('node:stream/consumers').buffer(gcm(nonce).end(text))",
        "crypto.subtle.encrypt({ name: 'AES-GCM', iv: nonce }, webKey, text)",
    ],
    "others": [
        "sealed, tag = AES.new(key, AES.MODE_GCM, nonce=nonce).encrypt_and_digest(text)",
        "sealed = ChaCha20_Poly1305.new(key=key, nonce=nonce).encrypt(text)",
        "sealed = secret.SecretBox(key).encrypt(text, nonce * 2)",
        "sealed = secret.Aead(key).encrypt(text, nonce=nonce * 2)",
    ],
}
WITH_NEW_NONCE = {
    "cryptography": [
        "sealed = aead.AESGCM(key).encrypt(secrets.token_bytes(12), text, None)",
        "sealed = Fernet('A' * 43 + '=').encrypt(text)",
    ],
    "node": ["gcm(crypto.randomBytes(12)).update(text)"],
    "others": [
        "sealed = AES.new(key, AES.MODE_GCM).encrypt(text)",
        "sealed = secret.SecretBox(key).encrypt(text)",
    ],
}


class Index(Handler):
    def answer(self):
        self.respond(b"{}", content_type="application/json")


@pytest.mark.parametrize("library", matrix(WITH_SENT_NONCE, ci=["cryptography", "node"]))
async def test_a_replayed_nonce_encrypts_only_the_same_text(local, library):
    def send(kind, ciphers, text):
        code = NODE if library == "node" else PYTHON
        named = {f"{kind}{at}": each for at, each in enumerate(ciphers[library])}
        return {
            name: local.send(imports, code.format(name=name, cipher=each, text=text, url=index.url))
            for name, each in named.items()
        }

    def count_ciphertexts(name):
        return len({sealed for each, sealed in local.noted("sealed") if each == name})

    imports, agent = "", ["node", HERE / "agent.cjs"] if library == "node" else AGENT
    if library == "others":
        imports = f"""
            sys.path.append({str(overlay(HERE / "ciphers.txt"))!r})
            from Crypto.Cipher import AES, ChaCha20_Poly1305
            from nacl import secret
        """
    with origin(Index) as index:
        await local.start(agent, "--record-repeatable", str(local.stage.directory / "notes.log"))
        same, other = send("same", WITH_SENT_NONCE, "1"), send("other", WITH_SENT_NONCE, "os.getpid()")
        new = send("new", WITH_NEW_NONCE, "os.getpid()")
        await local.kill_agent(*(same | other | new).values())
        for name, seen in other.items():
            effect = await local.review(seen)
            assert (effect["reason"], effect["call"]) == ("secret_reused", "encrypted new data"), name
            assert count_ciphertexts(name) == 1, name
        for name, seen in (same | new).items():
            assert (await local.result(seen), count_ciphertexts(name)) == ("None", 1 if name in same else 2), name
