"""The ID and sequence numbers by which the server tells a producer's retries from its new batches."""

import secrets
from uuid import uuid4

from .._values.encoding import encode_json

MAX_STEP = 1 << 40
MAX_SEQUENCE = (1 << 53) - 1  # the largest that every JSON parser reads exactly


class Sequences:
    """Takes random steps, because a process may be copied without notice, as by Lambda's SnapStart.

    Copies that share an ID then never share a number. The server refuses the one that is behind, which takes a new ID.
    """

    def __init__(self) -> None:
        self._id, self._number = "", 0
        self.is_first = True  # no copy can have used the ID for a later batch

    def advance(self) -> None:
        """Numbers a new batch."""
        step = 1 + secrets.randbelow(MAX_STEP)
        self.is_first = not self._id or self._number + step > MAX_SEQUENCE
        if self.is_first:
            self._id, self._number = uuid4().hex, 0
        self._number += step

    def abandon_id(self) -> None:
        self._id = ""

    def encode(self) -> bytes:
        """Returns the field `producer` for the current batch."""
        return encode_json({"id": self._id, "sequence": self._number})
