"""The programs that a coding agent may start by itself are found in its files."""

import pytest

from sidecar.host.agent_side.coding_agents import has_hooks


@pytest.mark.parametrize(("name", "path", "text", "is_found"), [
    ("gemini", ".gemini/extensions/a/hooks/hooks.json", "{}", True),
    ("gemini", ".gemini/extensions/linked/.gemini-extension-install.json", "{}", True),
    ("gemini", ".gemini/extensions/extension-enablement.json", "{}", False),
    ("claude", "work/.claude/skills/a/SKILL.md", "---\nhooks:\n", True),
    ("claude", "work/.claude/skills/a/SKILL.md", "Use hooks: they help.", False),
    ("claude", ".claude/plugins/known_marketplaces.json", "{}", False),
    ("codex", ".codex/config.toml", '[plugins."a@b"]', True),
    ("opencode", ".config/opencode/plugins/a.ts", "", True),
    ("opencode", "work/opencode.json", '{"plugin": ["a"]}', True),
    ("opencode", "work/opencode.json", '{"plugin": []}', False),
    ("pi", ".pi/agent/extensions/a.ts", "", True),
])  # fmt: skip
def test_an_extension_counts_as_a_hook(tmp_path, name, path, text, is_found):
    (tmp_path / path).parent.mkdir(parents=True)
    (tmp_path / path).write_text(text)
    assert has_hooks(name, [name], str(tmp_path / "work"), {"HOME": str(tmp_path)}) == is_found


def test_so_does_one_on_the_command_line(tmp_path):
    assert has_hooks("claude", ["claude", "--plugin-dir", "a"], str(tmp_path), {})
