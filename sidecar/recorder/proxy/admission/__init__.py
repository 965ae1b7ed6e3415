"""Finds the run that is behind a call or another use, and journals the uses that become no step."""
