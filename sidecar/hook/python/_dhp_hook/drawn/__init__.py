"""Records and replays the ids, random values and clock readings that a run draws."""
