"""Finding the address that leads to the owner of a topic, from the IDs in responses."""

import time
from collections.abc import Mapping

SERVER_HEADER = "Spillway-Server"
OWNER_HEADER = "Spillway-Owner"
MAX_OWNED_TOPICS = 1024
IDENTIFY_INTERVAL = 30  # the least seconds between two searches for an owner, and from a failure to the next search


def topic_of(path: str) -> str:
    """Returns the topic in the path of a request, or an empty string."""
    return path.partition("?")[0].split("/")[3] if path.startswith("/v1/topics/") else ""


class Affinity:
    """Remembers the owners of topics. Threads share it without a lock, because any server accepts any request."""

    def __init__(self, addresses: list[str]) -> None:
        # The server that last responded at each address. A load balancer therefore stops counting as the owner with its
        # first response from another server.
        self.servers: dict[str, str | None] = dict.fromkeys(addresses)
        self._owners: dict[str, str] = {}
        self._identify_at = 0.0

    def find(self, path: str, current: str) -> str | None:
        """Returns the address for a request, or None if its topic has an owner that no address is known to lead to."""
        owner = self._owners.get(topic_of(path))
        if not owner or self.servers[current] == owner:
            return current
        return next((address for address, server in self.servers.items() if server == owner), None)

    def begin_search(self) -> bool:
        """Returns whether the caller may ask all addresses for their IDs now."""
        now = time.monotonic()
        if now < self._identify_at:
            return False
        self._identify_at = now + IDENTIFY_INTERVAL
        return True

    def learn(self, address: str, path: str, headers: Mapping[str, str]) -> None:
        """Records the IDs in a successful response."""
        self.servers[address] = headers.get(SERVER_HEADER)
        topic = topic_of(path)
        owner = headers.get(OWNER_HEADER)
        if not topic or not owner:
            self._owners.pop(topic, None)
            return
        if topic not in self._owners and len(self._owners) >= MAX_OWNED_TOPICS:
            self._owners.clear()  # the next response for each topic names its owner again
        self._owners[topic] = owner

    def forget(self, address: str) -> None:
        """Stops treating a failed address as an owner until it has responded again."""
        self.servers[address] = None
        self._identify_at = time.monotonic() + IDENTIFY_INTERVAL
