"""The rows of ``ordinary``, for an agent in Node."""

from functools import partial

from benchmarks.rows.ordinary import control_in, measure_in

measure, control = partial(measure_in, language="Node"), partial(control_in, language="Node")
