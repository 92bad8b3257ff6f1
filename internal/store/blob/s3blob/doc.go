// Package s3blob stores objects in one bucket of Amazon S3, or of a compatible store that supports conditional writes,
// checksums (full-object CRC32C, or Content-MD5), ranged reads and ordered listings. Probe tests a store for them.
//
// Invariants: those of package blob. Beyond them:
//   - Every write has If-None-Match: * and the CRC32C of its bytes, which S3 checks before it stores them.
//   - Retries reuse the bytes, nonce and condition of the first attempt, so a write takes effect at most once. One
//     HeadObject resolves an unknown outcome, or a failed condition that an earlier attempt may have caused.
//   - Reads of a whole object are checked against the checksum that S3 keeps. Spans are not: S3 has no checksum for
//     them, and batches have their own.
//   - A presigned put binds method, key, length, condition, and the checksum if one was announced.
//
// Limitations of S3:
//   - S3's listings have no checksums, so Page.Objects have CRC32C 0; Head has it.
//   - An object that was put through a URL signed without a checksum has no CRC32C in S3. Head and Open
//     then read the whole object on every call to compute one, so sign checksums for large objects.
//   - Without s3:ListBucket S3 responds with 403, not 404, for a missing object. Grant it to every reader.
//   - HeadObject's error responses have no body, so a missing bucket is NotFound there, but an internal error
//     (KindInternal) everywhere else.
//
// A store that ignores CRC32C checksums needs Options.FallbackChecksums. It accepts a presigned put with a wrong checksum,
// and keeps no CRC32C for uploads, or for a multipart Put without an expected checksum. Head computes it from the content,
// so a corrupted upload is rejected when it is submitted with its checksum.
//
// Cost of a call in requests (put-class and get-class as in package meter, which counts one for each
// call; attempts that S3 throttled are free):
//
//	Create             1 put
//	Put, one request   1 put, 1 get (a Head for the stored time and checksum)
//	Put, in N parts    N+2 puts, 1 get
//	Get                1 get, even for an empty span
//	Open, whole        1 get
//	Open, a span       2 gets (Head, then the bytes)
//	Head               1 get
//	List               1 put
//	Delete             free; one request for each 1,000 keys, or for each key if the store has no DeleteObjects
//	PresignPut/Get     none
//
// A write whose condition failed or whose outcome is unknown costs one more get.
//
// Memory: Put holds one part at a time (Options.PartBytes), Open a read buffer of the SDK's.
//
// Non-goals: directory buckets (S3 Express One Zone), whose listings have no order; creating buckets or their rules (an
// incomplete upload that could not be aborted is left to the bucket's lifecycle rule), credentials, versioned buckets,
// objects over 5 GiB.
package s3blob
