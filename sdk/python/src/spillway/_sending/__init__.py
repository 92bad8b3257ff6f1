"""Producers, and the calls that send a single message."""
