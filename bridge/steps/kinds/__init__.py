"""The kinds of step. Each module says what identifies a step of its kind, and what its outcomes mean."""
