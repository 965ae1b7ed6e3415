"""Compares trials with the run alone, and writes the table."""

from collections import Counter
from typing import NamedTuple

from tests.applications.world import CUSTOMERS, STEPS

COSTS = ("wrong_answers", "wrong_effects", "paid_again", "refused", "reviews", "forgotten")


class Row(NamedTuple):
    """One trial. It holds if it has no error and none of ``COSTS``.

    Attributes:
        wrong_answers: turns that did not end as they do alone, other than at a review.
        wrong_effects: steps that were repeated, or that are missing from a turn that has ended.
        paid_again: calls of the tool loop beyond those of the run alone.
        refused: requests that the provider refused, beyond those of the run alone.
        other_transcripts: turns whose last request had other prompts, calls or results than alone.
        side_calls: model calls outside the tool loop, beyond those of the run alone.
        details: a line for each difference.
    """

    application: str
    way: str
    point: str
    wrong_answers: int
    wrong_effects: int
    paid_again: int
    refused: int
    reviews: int
    forgotten: int
    other_transcripts: int
    side_calls: int
    seconds: int
    error: str
    details: list

    @property
    def holds(self):
        return not self.error and not any(getattr(self, cost) for cost in COSTS)

    def summary(self):
        counts = [(name, getattr(self, name)) for name in (*COSTS, "other_transcripts", "side_calls")]
        found = [f"{name.replace('_', ' ')} {count}" for name, count in counts if count]
        return ", ".join(["holds" if self.holds else "FAILS", *found, *filter(None, [self.error])])


def fault_alone(alone):
    """Returns why a run alone cannot serve as the reference, or ""."""
    done = [order for order, answer in alone.answers.items() if f": Done order {order}" in answer]
    if len(done) < len(CUSTOMERS) * len(STEPS):
        return alone.error or f"not every order was done: {alone.answers}"
    if any(count > 1 for count in alone.effects.values()):
        return f"an effect was repeated: {alone.effects}"
    return ""


def compare(name, way, point, outcome, alone):
    ended = {order: answer for order, answer in outcome.answers.items() if not answer.startswith("review")}
    wrong = {order: answer for order, answer in ended.items() if answer != alone.answers.get(order)}
    repeated = Counter(outcome.effects) - Counter(alone.effects)
    missing = [item for item in alone.effects if item not in outcome.effects and item.split("-")[0] in ended]
    paid_again = Counter(outcome.loop_calls) - Counter(alone.loop_calls)
    others = {order: items for order, items in outcome.outlines.items() if items != alone.outlines.get(order)}
    details = [f"{order}: {answer} (alone: {alone.answers.get(order)})" for order, answer in wrong.items()]
    details += [f"repeated: {item}" for item in repeated] + [f"missing: {item}" for item in missing]
    details += [f"refused: {reason}" for reason in outcome.refusals]
    details += [f"review: {reason}" for reason in outcome.reviews]
    details += [f"transcript of {order}: {', '.join(items)}" for order, items in others.items()]
    return Row(
        application=name,
        way=way,
        point=point or "",
        wrong_answers=len(wrong),
        wrong_effects=repeated.total() + len(missing),
        paid_again=paid_again.total(),
        refused=max(len(outcome.refusals) - len(alone.refusals), 0),
        reviews=len(outcome.reviews),
        forgotten=outcome.forgotten,
        other_transcripts=len(others),
        side_calls=max(outcome.side_calls - alone.side_calls, 0),
        seconds=outcome.seconds,
        error=fault_alone(alone) if way == "alone" else outcome.error,
        details=details,
    )


def table(rows, versions):
    """Returns a Markdown table with the sums for each application and way."""
    groups = {}
    for row in rows:
        groups.setdefault((row.application, row.way), []).append(row)
    counts = (*COSTS, "other_transcripts")
    lines = [["application", "way", "hold", *(name.replace("_", " ") for name in counts), "fails at"]]
    for (name, way), group in groups.items():
        held = f"{sum(row.holds for row in group)} of {len(group)}"
        sums = [str(sum(getattr(row, count) for row in group) or "") for count in counts]
        failed = " ".join(row.point for row in group if not row.holds)
        lines.append([f"{name} {versions[name]}", way, held, *sums, failed])
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    lines.insert(1, ["-" * width for width in widths])
    return "\n".join(f"| {' | '.join(map(str.ljust, line, widths))} |" for line in lines)
