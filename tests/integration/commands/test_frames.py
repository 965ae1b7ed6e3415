"""An agent's own frame around a replayed command's output does not make its next model call a miss."""

import pytest


@pytest.mark.parametrize(("then", "paid"), [("true", 2), ("kill {pid}", 3)])
@pytest.mark.matrix
async def test_a_process_id_in_a_frame_may_change_unless_the_model_has_used_it(bench, then, paid):
    await bench.start()
    await bench.send({"sh": "date +%N", "how": "framed", "url": bench.model, "then": then}, "hold")
    bench.kill_agent()

    await bench.results()
    assert len(bench.calls) == paid
