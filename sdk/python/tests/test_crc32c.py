"""Combining and formatting checksums."""

import random
import unittest

from google_crc32c import value as crc32c

from spillway._bodies.crc32c import combine, format_checksum


class Crc32cTest(unittest.TestCase):
    def test_known_values(self) -> None:
        checksums = [format_checksum(crc32c(body)) for body in [b"", b"123456789"]]
        self.assertEqual(checksums, ["crc32c:00000000", "crc32c:e3069283"])

    def test_combine(self) -> None:
        data = random.Random(1).randbytes(700_001)
        for split, end in [(0, 0), (0, 9), (9, 9), (1, 2), (3, 7), (1000, 1001), (5, 300_000), (300_000, 700_001)]:
            combined = combine(crc32c(data[:split]), crc32c(data[split:end]), end - split)
            self.assertEqual(combined, crc32c(data[:end]), (split, end))

    def test_combine_beyond_four_gibibytes(self) -> None:
        half = (5 << 29) + 1
        self.assertEqual(combine(0x1234, 0, 2 * half), combine(combine(0x1234, 0, half), 0, half))
