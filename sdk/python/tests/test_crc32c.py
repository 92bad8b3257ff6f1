"""CRC32C against its definition."""

import random
import unittest
from itertools import pairwise

from spillway.crc32c import BLOCK_BYTES, DEGREE, REMAINDER_BLOCK_BYTES, STEP_BYTES, Crc32c, combine, crc32c


def bitwise_prefixes(data: bytes) -> list[int]:
    """Returns the checksum of every prefix, by its length."""
    register, checksums = 0xFFFFFFFF, [0]
    for byte in data:
        register ^= byte
        for _ in range(8):
            register = (register >> 1) ^ (0x82F63B78 if register & 1 else 0)
        checksums.append(register ^ 0xFFFFFFFF)
    return checksums


class Crc32cTest(unittest.TestCase):
    @classmethod
    def setUpClass(cls) -> None:
        cls.data = random.Random(1).randbytes(3 * STEP_BYTES)
        cls.expected = bitwise_prefixes(cls.data)

    def test_known_values(self) -> None:
        bodies = [b"", b"123456789", bytes(32), b"\xff" * 32]
        self.assertEqual([crc32c(body) for body in bodies], [0, 0xE3069283, 0x8A9136AA, 0x62A8AB43])

    def test_lengths(self) -> None:
        sizes = (BLOCK_BYTES, *REMAINDER_BLOCK_BYTES)
        edges = [size * blocks for size in sizes for blocks in (1, 65, 155, DEGREE, DEGREE + 1, 2 * DEGREE)]
        lengths = [*range(500), *(edge + offset for edge in [*edges, STEP_BYTES] for offset in (-1, 0, 1))]
        for length in [*lengths, *random.Random(2).sample(range(len(self.data)), 50), len(self.data)]:
            self.assertEqual(crc32c(self.data[:length]), self.expected[length], length)

    def test_runs_of_equal_bytes(self) -> None:
        for data in [bytes(5000), bytes(3000) + self.data[:3000], self.data[:3000] + bytes(3000), b"\xff" * 5000]:
            self.assertEqual(crc32c(data), bitwise_prefixes(data)[-1])

    def test_value_after_each_chunk_of_any_split(self) -> None:
        generator = random.Random(3)
        for length in [10, 3000, 100_000, *[len(self.data)] * 5]:
            checksum = Crc32c()
            for start, end in pairwise([0, *sorted(generator.choices(range(length), k=15)), length]):
                checksum.update(self.data[start:end])
                self.assertEqual(checksum.value(), self.expected[end], (start, end))

    def test_combine(self) -> None:
        for split, end in [(0, 0), (0, 9), (9, 9), (1, 2), (3, 7), (1000, 1001), (5, 300_000), (300_000, 700_001)]:
            combined = combine(self.expected[split], crc32c(self.data[split:end]), end - split)
            self.assertEqual(combined, self.expected[end], (split, end))

    def test_combine_beyond_four_gibibytes(self) -> None:
        half = (5 << 29) + 1
        self.assertEqual(combine(0x1234, 0, 2 * half), combine(combine(0x1234, 0, half), 0, half))
