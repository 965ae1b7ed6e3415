"""The parts of Gemini CLI's prompt that differ between equal runs."""

import pytest

from bridge.calls.identity import listings
from bridge.calls.identity.made_up import plain_body
from bridge.calls.stored.storage import stored_answer
from tests.unit.bridge.calls.test_volatile import GEMINI, call, matches


def request(skills, listing="└───a\n", memory=""):
    blocks = "".join(f"  <skill>\n    <name>{each}</name>\n  </skill>\n" for each in skills)
    tool = {
        "description": f"Activates a specialized agent skill by name (Available: {', '.join(map(repr, skills))}).",
        "name": {"enum": [*skills], "description": "The name of the skill to activate."},
    }
    context = f"<session_context>\nThis is the Gemini CLI. We are here.\n\n/shop/\n{listing}\n{memory}"
    return {
        "systemInstruction": {"parts": [{"text": f"<available_skills>\n{blocks}</available_skills>"}]},
        "tools": [tool],
        "contents": [{"parts": [{"text": context}]}],
    }


def plain(*arguments, **options):
    return plain_body(request(*arguments, **options), is_stateless=True)


def test_the_order_of_skills_does_not_count_but_their_names_do():
    assert plain("abc") == plain("cab") != plain("abd")


def test_an_unsaved_folder_does_not_count_but_the_text_after_it_does():
    assert plain("a") == plain("a", "├───.venv/...\n└───a\n") != plain("a", memory="Never push.")


def listed(files, *unsaved):
    """Returns a call that lists the files of ``src`` as far as there is room."""
    room = 199 - len(unsaved)
    lines = ["├───src/", *(f"│   ├───{each}" for each in files[:room]), *["│   └───..."] * (len(files) > room)]
    return call(GEMINI, request("a", "\n".join([*lines, *unsaved, ""])))


def is_replayed(old, new):
    stored = stored_answer(old, GEMINI, {}, [], b"", b"")[0]
    return matches(old, new) and listings.agree(stored.get("listings", ()), new.body)


@pytest.mark.parametrize("count", [2, 99, 150, 198, 300])
def test_each_other_path_that_both_listings_have_room_for_counts(count):
    files = [*range(count)]
    old, new = listed(files), listed(files, "├───__pycache__/...", "└───.venv/", "    └───bin/")
    assert is_replayed(old, new)
    assert is_replayed(new, old)
    for at in (0, count // 2, min(count, 199) - 1):
        for change in ([], ["other"], ["new", at]):
            assert not is_replayed(old, listed([*files[:at], *change, *files[at + 1 :]]))
