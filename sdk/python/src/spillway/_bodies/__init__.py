"""Uploading and downloading large bodies."""
