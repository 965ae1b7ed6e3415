"""What is known of other people's APIs and programs, above all whether a request may change something."""
