"""The parts of Gemini CLI's prompt that differ between equal runs."""

from bridge.calls.identity.made_up import plain_body


def plain(skills, listing="└───a\n", memory=""):
    blocks = "".join(f"  <skill>\n    <name>{each}</name>\n  </skill>\n" for each in skills)
    tool = {
        "description": f"Activates a specialized agent skill by name (Available: {', '.join(map(repr, skills))}).",
        "name": {"enum": [*skills], "description": "The name of the skill to activate."},
    }
    context = f"<session_context>\nThis is the Gemini CLI. We are here.\n\n/shop/\n{listing}\n{memory}"
    body = {
        "systemInstruction": {"parts": [{"text": f"<available_skills>\n{blocks}</available_skills>"}]},
        "tools": [tool],
        "contents": [{"parts": [{"text": context}]}],
    }
    return plain_body(body, is_stateless=True)


def test_the_order_of_skills_does_not_count_but_their_names_do():
    assert plain("abc") == plain("cab") != plain("abd")


def test_the_listing_does_not_count_but_the_text_after_it_does():
    assert plain("a") == plain("a", "├───.venv/...\n└───a\n") != plain("a", memory="Never push.")
