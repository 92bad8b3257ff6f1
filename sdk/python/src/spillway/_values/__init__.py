"""Validating and converting what users pass in."""
