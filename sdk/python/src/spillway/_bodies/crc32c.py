"""Combining and formatting CRC32C checksums, which google-crc32c computes."""

from functools import lru_cache

POLYNOMIAL = 0x82F63B78  # in the CRC's bit order, in which the highest bit is the coefficient of x^0
ONE = 1 << 31


def combine(first: int, second: int, second_length: int) -> int:
    """Returns the checksum of two pieces of data in sequence, from their checksums and the length of the second."""
    return multiply(first, power_of_x(8 * second_length)) ^ second


def format_checksum(value: int) -> str:
    """Returns a checksum as the API writes it."""
    return f"crc32c:{value:08x}"


def multiply(a: int, b: int) -> int:
    """Multiplies two polynomials modulo the CRC's."""
    product = 0
    for exponent in range(32):
        if a & (ONE >> exponent):
            product ^= b
        b = (b >> 1) ^ (POLYNOMIAL if b & 1 else 0)
    return product


@lru_cache(maxsize=256)  # all parts of a body but the last have the same length
def power_of_x(exponent: int) -> int:
    if exponent < 32:
        return ONE >> exponent
    root = power_of_x(exponent // 2)
    return multiply(multiply(root, root), ONE >> (exponent % 2))
