// MD5 (RFC 1321), for object stores that verify Content-MD5 but no CRC. Web Crypto does not provide it.

const BLOCK_BYTES = 64;
const ROTATIONS = [7, 12, 17, 22, 5, 9, 14, 20, 4, 11, 16, 23, 6, 10, 15, 21];
const SINES = /* @__PURE__ */ Int32Array.from({ length: 64 }, (_, i) => Math.floor(2 ** 32 * Math.abs(Math.sin(i + 1))));

/** An incremental hash. */
export interface Hash {
  update(bytes: Uint8Array): unknown;
  digest(): Uint8Array;
}

export class Md5 implements Hash {
  readonly #state = Int32Array.of(0x67452301, 0xefcdab89, 0x98badcfe, 0x10325476);
  readonly #block = new Uint8Array(BLOCK_BYTES);
  readonly #words = new DataView(this.#block.buffer);
  #length = 0;

  update(bytes: Uint8Array): void {
    for (let i = 0; i < bytes.length; ) {
      const filled = this.#length % BLOCK_BYTES;
      const count = Math.min(BLOCK_BYTES - filled, bytes.length - i);
      this.#block.set(bytes.subarray(i, i + count), filled);
      i += count;
      this.#length += count;
      if (filled + count === BLOCK_BYTES) this.#compress();
    }
  }

  digest(): Uint8Array {
    // The padding is a one bit, zeros, and the length in bits, and ends with a block.
    const padding = new Uint8Array(8 + BLOCK_BYTES - ((this.#length + 8) % BLOCK_BYTES));
    padding[0] = 0x80;
    new DataView(padding.buffer).setBigUint64(padding.length - 8, 8n * BigInt(this.#length), true);
    this.update(padding);
    const result = new DataView(new ArrayBuffer(16));
    for (const [i, word] of this.#state.entries()) result.setInt32(4 * i, word, true);
    return new Uint8Array(result.buffer);
  }

  #compress(): void {
    const state = this.#state;
    let a = state[0]!;
    let b = state[1]!;
    let c = state[2]!;
    let d = state[3]!;
    for (let step = 0; step < 64; step++) {
      const round = step >> 4;
      const mixed = round === 0 ? (b & c) | (~b & d) : round === 1 ? (b & d) | (c & ~d) : round === 2 ? b ^ c ^ d : c ^ (b | ~d);
      const word = round === 0 ? step : round === 1 ? 5 * step + 1 : round === 2 ? 3 * step + 5 : 7 * step;
      const sum = (a + mixed + SINES[step]! + this.#words.getInt32(4 * (word & 15), true)) | 0;
      const bits = ROTATIONS[4 * round + (step & 3)]!;
      a = d;
      d = c;
      c = b;
      b = (b + ((sum << bits) | (sum >>> (32 - bits)))) | 0;
    }
    state[0]! += a;
    state[1]! += b;
    state[2]! += c;
    state[3]! += d;
  }
}
