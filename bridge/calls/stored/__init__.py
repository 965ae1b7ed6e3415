"""The forms in which calls are stored in a journal."""
