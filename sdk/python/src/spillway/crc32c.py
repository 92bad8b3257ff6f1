"""CRC32C, the checksum of bodies, at hundreds of MB/s without a native dependency.

A CRC is the remainder of the data, read as a polynomial over GF(2), divided by the CRC's polynomial P. That remainder
stays the same if the data is first reduced modulo any multiple of P, and this multiple has only six terms:

    M(x) = x^209 + x^144 + x^54 + x^39 + x^14 + 1

Squaring a polynomial over GF(2) only doubles its exponents, so M(x^n) is a multiple of P too if n is a power of two.
With n as the number of bits in a block, long division by M(x^n) needs no shifts: each block of the quotient is a block
of the data XORed with five earlier blocks of the quotient. Python's integers do that at the speed of memory.

The remainder has 209 blocks. It is divided again with ever smaller blocks, and a table finishes the last 209 bytes.
"""

from functools import lru_cache

POLYNOMIAL = 0x82F63B78  # in the CRC's bit order, in which the highest bit is the coefficient of x^0
ONE, ALL_BITS = 1 << 31, 0xFFFFFFFF
DEGREE = 209
LAGS = (65, 155, 170, 195, 209)  # DEGREE minus each of the other exponents of M
BLOCK_BYTES = 1024  # a larger block has less overhead in the interpreter, but leaves a longer remainder
REMAINDER_BLOCK_BYTES = (256, 64, 16, 4, 1)
STEP_BYTES = 256 << 10  # bounds the quotient that is in memory


class Crc32c:
    """The checksum of data that arrives in chunks.

    No single operation takes more than microseconds, so other threads get the interpreter as soon as they ask for it.
    """

    def __init__(self) -> None:
        self._quotient = [0] * DEGREE  # only its last blocks
        self._tail = b""  # less than a block
        self._length = 0

    def update(self, data: bytes) -> None:
        self._length += len(data)
        for start in range(0, len(data), STEP_BYTES):
            step = self._tail + data[start : start + STEP_BYTES]
            self._tail = divide(self._quotient, step, BLOCK_BYTES)

    def value(self) -> int:
        data = remainder(self._quotient, BLOCK_BYTES) + self._tail
        for size in REMAINDER_BLOCK_BYTES:
            if len(data) > 2 * DEGREE * size:
                quotient = [0] * DEGREE
                tail = divide(quotient, data, size)
                data = remainder(quotient, size) + tail
        register = 0
        for byte in data:
            register = TABLE[(register ^ byte) & 0xFF] ^ (register >> 8)
        # The standard starts with all bits of the register set, and inverts the result.
        return combine(ALL_BITS, register, self._length) ^ ALL_BITS


def crc32c(data: bytes) -> int:
    checksum = Crc32c()
    checksum.update(data)
    return checksum.value()


def combine(first: int, second: int, second_length: int) -> int:
    """Returns the checksum of two pieces of data in sequence, from their checksums and the length of the second."""
    return multiply(first, power_of_x(8 * second_length)) ^ second


def format_checksum(value: int) -> str:
    """Returns a checksum as the API writes it."""
    return f"crc32c:{value:08x}"


def divide(quotient: list[int], data: bytes, size: int) -> bytes:
    """Continues a long division with the whole blocks of `data`, and returns the bytes that follow them."""
    end = len(data) - len(data) % size
    q, append, from_bytes = quotient, quotient.append, int.from_bytes
    for start in range(0, end, size):  # with LAGS spelled out, because this loop takes nearly all the time
        append(from_bytes(data[start : start + size], "little") ^ q[-65] ^ q[-155] ^ q[-170] ^ q[-195] ^ q[-209])
    del quotient[:-DEGREE]
    return data[end:]


def remainder(quotient: list[int], size: int) -> bytes:
    """Returns the remainder of a division, without leading zeros, which do not change a register of zero.

    `divide` cannot know where the data ends, so it has treated the blocks of the remainder as part of the quotient.
    This function takes back what those blocks have added to each other.
    """
    blocks = quotient.copy()
    for lag in LAGS:
        for index in range(lag, DEGREE):
            blocks[index] ^= quotient[index - lag]
    first = next((index for index, block in enumerate(blocks) if block), DEGREE)
    return b"".join([block.to_bytes(size, "little") for block in blocks[first:]])


def multiply(a: int, b: int) -> int:
    """Multiplies two polynomials modulo P."""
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


TABLE = tuple(multiply(byte, power_of_x(8)) for byte in range(256))
