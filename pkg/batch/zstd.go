package batch

import (
	"fmt"
	"slices"

	"github.com/klauspost/compress/zstd"

	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// DefaultBlockBytes is the default of Options.BlockBytes.
	DefaultBlockBytes = 64 << 10
	// MaxBlockBytes limits the raw size of a compressed block, and thus the memory that a decoder needs to read one
	// record. A larger record is stored uncompressed.
	MaxBlockBytes = queue.MaxInlineMessageBytes

	// blockEntrySize is the size of a block table entry: the stored length, the raw length and the CRC32C of the stored
	// bytes, 32 bits each.
	blockEntrySize = 12

	// zstdWindow is larger than a typical block. Blocks are compressed independently, so a larger window would only
	// cost memory.
	zstdWindow = 1 << 20
)

// compressor compresses blocks. It creates the zstd encoder on first use and keeps it, because creating one costs far
// more than compressing a block.
type compressor struct{ enc *zstd.Encoder }

// appendBlock appends the stored form of raw to dst. The block is left uncompressed if compression would not shrink it,
// or if it exceeds MaxBlockBytes.
func (c *compressor) appendBlock(dst, raw []byte) ([]byte, error) {
	if len(raw) > MaxBlockBytes {
		return append(dst, raw...), nil
	}
	if c.enc == nil {
		// Use the fastest level, because under heavy load CPU runs out before storage does. The batch's own checksums
		// make zstd's redundant.
		enc, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true),
			zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(zstdWindow), zstd.WithEncoderCRC(false))
		if err != nil {
			return dst, fmt.Errorf("create zstd encoder: %w", err)
		}
		c.enc = enc
	}
	start := len(dst)
	dst = c.enc.EncodeAll(raw, dst)
	if len(dst)-start >= len(raw) {
		dst = append(dst[:start], raw...)
	}
	return dst, nil
}

// decompressor decompresses blocks. It keeps its buffer and the zstd decoder for reuse.
type decompressor struct {
	dec *zstd.Decoder
	buf []byte
}

// block returns the raw bytes of a stored block, whose lengths the index has validated. The result is either stored
// itself or the internal buffer, which is valid until the next call.
func (d *decompressor) block(stored []byte, rawLen int) ([]byte, error) {
	if len(stored) == rawLen {
		return stored, nil
	}
	if d.dec == nil {
		// The cap limit bounds the output to the declared length, whatever the zstd frame says.
		dec, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true),
			zstd.WithDecoderMaxWindow(MaxBlockBytes), zstd.WithDecoderMaxMemory(MaxBlockBytes),
			zstd.WithDecodeAllCapLimit(true))
		if err != nil {
			return nil, fmt.Errorf("create zstd decoder: %w", err)
		}
		d.dec = dec
	}
	d.buf = slices.Grow(d.buf[:0], rawLen)
	raw, err := d.dec.DecodeAll(stored, d.buf[:0:rawLen])
	if err != nil {
		e := corrupt("zstd block")
		e.Err = err
		return nil, e
	}
	if len(raw) != rawLen {
		return nil, corrupt("zstd block holds %d bytes, not %d", len(raw), rawLen)
	}
	return raw, nil
}
