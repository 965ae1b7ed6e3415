"""With no option, a command's secrets are neither in the store nor in an export, and are replayed exactly."""

from tests.integration.commands.conftest import observed
from tests.integration.support.puppet import command

FILES = {
    'OPENAI_API_KEY="{}"': "Zq81hd0aLpw7Xk2m", "DATABASE_URL=postgres://app:{}@db/shop": "sw0rdfish-17",
    "db:\n  password: {}": "correcthorse", "GITHUB=ghp_{}": "A1b2" * 9, "AKIA{}": "IOSFODNN7QWERTYU",
    "mysql -uroot -p{} shop": "my5ql-word",
}  # fmt: skip


@observed
async def test_secrets_in_outputs_and_in_the_prompts_that_quote_them(bench):
    for number, (text, secret) in enumerate(FILES.items()):
        (bench.outside / str(number)).write_text(text.format(secret) + "\n")
    await bench.start()
    steps = [{"sh": f"cat {bench.outside}/{number}", "model": bench.model} for number in range(len(FILES))]
    task = await bench.send(*steps, {"model": bench.model}, "hold")
    for file in bench.outside.iterdir():
        file.unlink()
    bench.kill_agent()
    assert await bench.results() == [[0, text.format(secret) + "\n", ""] for text, secret in FILES.items()]
    assert len(bench.calls) == len(FILES) + 1

    kept = await command(bench.stage, "export", task) + bench.sidecar.log.read_text()
    for file in (bench.stage.directory / "dhp-sidecar").rglob("*"):
        kept += file.read_text("latin-1") if file.is_file() else ""
    assert [each for each in FILES.values() if each in kept] == []
