"""Reading a topic as a log."""
