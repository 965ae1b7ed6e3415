"""The documents agree with the code: their options, commands, paths, links and release.

``make docs`` checks the links and anchors between the manual's pages.
"""

from __future__ import annotations

import argparse
import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from markdown.extensions.toc import slugify

import sidecar
from bridge.a2a.protocol import extension
from bridge.a2a.protocol.extension import URI
from sidecar import worker
from sidecar.base import errors
from sidecar.base.config import OPTIONS, load
from sidecar.cli import COMMANDS, build
from tests.architecture import options_table, reference_tables
from tests.architecture.sources import ALL, ROOT, sources

DOCS = ROOT / "docs"
MANUAL = {path: path.read_text(encoding="utf-8") for path in (ROOT / "README.md", *sorted(DOCS.rglob("*.md")))}
TEXT = "\n".join(MANUAL.values())
OUTSIDE = sorted(
    [*ROOT.glob("*.md"), *(page for top in ("bridge", "sidecar", "tests") for page in ROOT.glob(f"{top}/**/*.md"))]
)


def exists(path: Path, anchor: str = "") -> bool:
    if not anchor or not path.resolve().is_relative_to(DOCS) or not path.exists():
        return path.exists()
    return anchor in {slugify(each, "-") for each in re.findall(r"(?m)^#+ (.+)", MANUAL[path.resolve()])}


def test_the_table_of_options_is_current() -> None:
    page = options_table.PAGE.read_text(encoding="utf-8")
    assert options_table.with_table(page) == page, "run make format"


def test_the_reference_has_every_error_code() -> None:
    kinds = [each for each in vars(errors).values() if isinstance(each, type) and issubclass(each, Exception)]
    codes = {each.code for each in kinds if each not in {errors.SidecarError, errors.RpcError}}
    assert not [code for code in codes if f"| `{code}` |" not in reference_tables.errors()]


@pytest.mark.parametrize("name", ["options.md", "agents.md", "recording.md"])
def test_the_sample_configuration_loads(name: str, tmp_path: Path) -> None:
    (sample,) = re.findall(r"```toml\n(.*?)```", MANUAL[DOCS / "reference" / name], re.DOTALL)
    path = tmp_path / "sample.toml"
    path.write_text(sample, encoding="utf-8")
    load({"config": str(path)}, {})


@pytest.mark.parametrize("page", OUTSIDE, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_somewhere(page: Path) -> None:
    links = re.findall(r"\]\(([^)#\s]+)#?([^)]*)\)", page.read_text(encoding="utf-8"))
    assert not [(to, anchor) for to, anchor in links if "://" not in to and not exists(page.parent / to, anchor)]


def test_the_pages_that_code_and_charts_name_exist() -> None:
    texts = [source.text for source in sources(*ALL) if not source.name.startswith("tests/")]
    texts += [path.read_text(encoding="utf-8") for path in (*ROOT.glob("deploy/**/*.yaml"), ROOT / "Dockerfile")]
    named = set(re.findall(r"\b(docs/[\w/-]+\.md)(?:#([\w-]+))?", "\n".join(texts)))
    assert named
    assert not [(path, anchor) for path, anchor in named if not exists(ROOT / path, anchor)]


def test_the_files_that_the_manual_names_exist() -> None:
    named = set(re.findall(r"`((?:benchmarks|bridge|deploy|examples|sidecar|tests)/[\w./-]+)`", TEXT))
    assert not [path for path in named - {"tests/refund.jsonl"} if not (ROOT / path).exists()]


def test_the_site_lists_every_page() -> None:
    listed = set(re.findall(r'"([\w/-]+\.md)"', (ROOT / "zensical.toml").read_text(encoding="utf-8")))
    assert listed == {str(page.relative_to(DOCS)) for page in DOCS.rglob("*.md")}


def test_the_manual_is_short() -> None:
    assert sum(len(text.split()) for path, text in MANUAL.items() if path.is_relative_to(DOCS)) <= 60_000


def test_a_guide_page_has_at_most_ten_limits() -> None:
    limits = {page.name: MANUAL[page].partition("\n## Limits\n")[2] for page in DOCS.glob("*.md")}
    assert any(limits.values())
    assert not [name for name, text in limits.items() if text.count("\n- ") > 10]


def parsers(parser: argparse.ArgumentParser) -> Iterator[argparse.ArgumentParser]:
    yield parser
    for child in reference_tables._subcommands(parser).values():
        yield from parsers(child)


def test_the_commands_in_the_manual_exist_with_their_flags() -> None:
    commands = reference_tables._subcommands(build())
    for name, rest in re.findall(
        r"(?:^|[`/ ])dhp-sidecar ([a-z]+) (-[^`#\n]*)", TEXT.replace("\\\n", ""), re.MULTILINE
    ):
        flags = {flag for each in parsers(commands[name]) for flag in each._option_string_actions}
        assert set(re.findall(r"(?<!\S)--[\w-]+", rest.partition("-- ")[0])) <= flags, (name, rest)
    assert set(re.findall(r"(?:\$ |`|bin/)dhp-sidecar ([a-z]+)", TEXT)) <= set(COMMANDS)
    makefile = (ROOT / "Makefile").read_text(encoding="utf-8")
    for target in re.findall(r"(?:\$ |`)make ([a-z-]+)", TEXT):
        assert re.search(rf"^{target}:", makefile, re.MULTILINE), target
    for module in re.findall(r"python -m ((?:benchmarks|examples|sidecar|tests)[\w.]*)", TEXT):
        path = ROOT / module.replace(".", "/")
        assert path.with_suffix(".py").exists() or (path / "__main__.py").exists(), module


def test_the_agent_in_the_guide_keeps_checkpoints() -> None:
    """Without the declaration it would run, and be run from the start after every death."""
    examples = re.findall(r"```python\n(.*?)```", MANUAL[DOCS / "checkpoints.md"], re.DOTALL)
    (code,) = (each for each in examples if "durable_run" in each)
    compile(code, "checkpoints.md", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    assert "card = declare_durable(card)" in code
    (imported,) = re.findall(r"from sidecar\.worker import (.*)", code)
    assert set(imported.split(", ")) <= set(worker.__all__)


def test_every_key_of_the_extension_is_documented() -> None:
    page = MANUAL[DOCS / "reference" / "extension.md"]
    keys = [
        value for name, value in vars(extension).items() if name.isupper() and str(value).startswith(URI + "/")
    ]
    assert len(keys) >= 7
    assert URI in page
    assert all(f"`{key.removeprefix(URI)}`" in page for key in keys)


def test_help_names_every_option_and_command() -> None:
    parser = build()
    help_text = parser.format_help()
    assert all(re.search(rf"^\s+{command}\s", help_text, re.MULTILINE) for command in COMMANDS)
    (commands,) = (action for action in parser._actions if hasattr(action, "choices") and action.choices)
    assert isinstance(commands.choices, dict)
    text = commands.choices["run"].format_help()
    assert all((row.flag or row.name) in text for row in OPTIONS)


def test_the_release_is_named_alike_everywhere() -> None:
    """The package takes its version from ``sidecar.__version__``. Other files repeat it."""
    places = [ROOT / "Dockerfile", *ROOT.glob("*.yml"), *ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md")]
    places += (each for each in ROOT.glob("deploy/**/*") if each.is_file())
    mention = re.compile(
        r'(?:dhp[-_]sidecar(?::|==|-)|image\.version="|^(?:appV|v)ersion: "?)(\d+\.\d+\.\d+)', re.MULTILINE
    )
    found = {(each.name, v) for each in places for v in mention.findall(each.read_text(encoding="utf-8"))}
    assert {name for name, _ in found} >= {"Dockerfile", "Chart.yaml", "sidecar.yaml", "agent.yaml"}
    assert not [each for each in found if each[1] != sidecar.__version__]
    assert f"## [{sidecar.__version__}]" in (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
