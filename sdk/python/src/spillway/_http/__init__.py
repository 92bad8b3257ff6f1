"""Sending one HTTP request, from a thread or with asyncio."""
