"""Consumers, which claim messages and pass them to handlers."""
