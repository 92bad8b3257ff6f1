// Package batch encodes and decodes batches, the byte format of the messages that one commit appends.
// docs/internals/formats.md specifies the format, and the golden files in testdata pin it.
//
// A batch has a fixed header, an index, a block table and the bodies. The index holds every field of each record
// (message) except its body. Everything before the bodies is called the prefix. With compression, the bodies are
// grouped into blocks of whole records, which are compressed independently. Raw lengths and positions count bytes
// before compression, and stored ones count bytes in the encoded batch.
//
// # Invariants
//
//   - Records are sorted by slot, and keep the order in which they were added within a slot. The records of any slot
//     range therefore form one run, a contiguous range [first, first+count).
//   - A batch that opens successfully is well formed. Callers need not recheck limits, order, lengths or text
//     encodings.
//   - Verify detects a change to any byte, and a body is never returned unless its checksum matches.
//   - Decoders accept untrusted input. They return an error rather than panic, and their memory is proportional to the
//     input, plus one decompressed block of at most MaxBlockBytes.
//   - The same records and nonce have only one encoding, apart from the choices of the compressor.
//
// The package does no I/O, routing or encryption, and uses neither a clock nor randomness: the caller supplies the
// nonce, and absolute times are stored in the ref that points to the batch. Its types are not safe for concurrent use,
// except that an Index may be read concurrently.
package batch
