"""Records and replays transactions, for any driver."""
