"""A recording hides the secrets that an export finds, but not the words of programs and sentences."""

import pytest

from bridge.calls.identity.detector import hidden, is_certain_member, is_distinct, signs_in, spellings
from bridge.calls.stored.requests import StoredRequest

SECRETS = [
    ('OPENAI_API_KEY="{}"\n', "Zq81hd0aLpw7Xk2m"), ("export STRIPE='sk_live_{}'", "A1b2" * 6),
    ("DATABASE_URL=postgres://app:{}@db/shop", "swordfish"), ("redis://:{}@cache", "p4ss/w0rd"),
    ("db:\n  password: {}\n  port: 1", "swordfish"), ("password: {} # ours", "SuperSecretPassword"),
    ("password: {}\r\n", "correct-horse-battery"), ("password: {}", "Summer.fun2026"),
    ("db=x;pwd={};", "swordfish"),
    ("[db]\npassword = {}\n", "swordfish"), ("PGPASSWORD={} psql", "swordfish"), ("mysql -p{} shop", "swordfish"),
    ("curl -u ann:{} localhost", "swordfish"), ("The password is {}.", "hunter2"), ("DB_PASS='{}'", "open sesame"),
    ("-----BEGIN PRIVATE KEY-----\n{}\n-----END PRIVATE KEY-----", "MIIEvQIBADANBgkq"),
    ("VAULT_TOKEN={}\n", "hvs.CAESIJ9xYabcdefXyz"), ("token: {}\n", "MTk4NjIyMjQ4.Cl2FMQ.ZnCjm1XVW7vRze"),
    ("A=1\nDB_PASSWORD={}\n", "k9(Xm2pQ7"), ("     2\texport DB_PASSWORD={}\n", "Summer.Rain"),
    ('+DB_PASSWORD="{}"\n', "xK{mPq|zRt"), ("    - DB_PASSWORD={}\n", "super-secret-horse"),
    ("postgres://app:{}@db", "super-secret-horse"), ("  password: {}\n", "super-secret-horse"),
    ("a.ini:3:password = {}\n", "swordfish"), ("SECRET_KEY = '{}'", "django-insecure-a8#f$k2(x9z@l!m3^q"),
]  # fmt: skip
ORDINARY = [
    "password = sha256(text)\n", "password = form.password1\n",
    'password = request.form["password"]', "    password = form.password.data\n", "def f(password: str):",
    "connect(user=user, password=db_password, port=1)", "    self.password = value\n", 'login(password="test")',
    "Enter your password: then press the button.", 'labels = {password: "Enter your password"}',
    "    token: AttributeEventToken\n", "postgres://user:password@localhost/db", "password: ${DB_PASSWORD}\n",
    "Sets the 'Cookie:' header of it.\nIt's done.", "const password = await read();", "  password: hashed,\n",
    "DB_PASSWORD=your-password-here\n", "DB_PASSWORD=$(cat file)\n", 'DB_PASSWORD="${OTHER:-}"\n',
    "    MAIL_PASSWORD=options.password,\n", 'f"postgres://{user}:{password}@db"', "mysql://me:db_password@db",
    "token = oauth2Client.accessToken\n", "password = base64.b64decode(text)\n", "DB_PASSWORD=postgres\n",
    "    client_credentials=a2a_pb2.ClientCredentialsOAuthFlow(\n", "sqlite://:passphrase@/file",
]  # fmt: skip


@pytest.mark.parametrize(("text", "secret"), SECRETS)
def test_a_secret_is_hidden(text, secret):
    assert hidden(text.format(secret).encode()).decode() == text.format("[redacted]")


@pytest.mark.parametrize("text", ORDINARY)
def test_code_and_prose_stay(text):
    assert hidden(text.encode()).decode() == text


def test_a_member_is_a_secret_by_its_name():
    members = ("db_pass", b"swordfish"), ("password", b"Your password"), ("fish", b"swordfish")
    assert [is_certain_member(*each) for each in members] == [True, False, False]


def test_only_a_rare_secret_is_hidden_without_its_name():
    assert [*map(is_distinct, (b"hunter2", b"swordfish", b"123456"))] == [True, False, False]
    assert spellings(b"a/b") == {b"a/b", b"a\\/b", b"a%2Fb"}


def test_an_exported_request_is_hidden_in_each_part():
    assert StoredRequest("ab", {"c": "d"}, "efg").hidden(len)[:3] == (2, 1, 3)


def test_the_signs_of_a_text_are_the_words_that_a_pattern_needs():
    assert (signs_in(b"two teas"), signs_in(b"a token for shipping")) == ([], [b"token", b"pin"])
