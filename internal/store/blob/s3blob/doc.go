// Package s3blob stores objects in one bucket of Amazon S3, or of a compatible store that supports conditional writes,
// checksums (full-object CRC32C, or Content-MD5), ranged reads and ordered listings. Probe tests a store for them.
//
// Invariants: those of package blob. Beyond them:
//   - Every write of an object has If-None-Match: * and the CRC32C of its bytes, which S3 checks before it stores them.
//   - Retries reuse the bytes, nonce and condition of the first attempt, so a write takes effect at most once. One
//     HeadObject resolves an unknown outcome, or a failed condition that an earlier attempt may have caused.
//   - Reads of a whole object are checked against the checksum that S3 keeps. Spans are not: S3 has no checksum for
//     them, and batches have their own.
//   - A presigned put binds method, key, length, condition, and the checksums that were announced. A presigned part
//     binds the upload and the part's number instead of the condition.
//   - Every request that creates an object names Options.KMSKey, or, without one, no encryption at all.
//   - No call reads an object to compute its checksum.
//
// Limitations of S3:
//   - S3's listings have no checksums, so Page.Objects have CRC32C 0; Head has it.
//   - An object that was put through a URL signed without a checksum has no CRC32C in S3. Head and Open then set
//     Info.UnknownCRC32C, and reads are not verified.
//   - The modification time of an object that was uploaded in parts is when its upload began.
//   - Without s3:ListBucket S3 responds with 403, not 404, for a missing object. Grant it to every reader.
//   - HeadObject's error responses have no body, so a missing bucket is NotFound there, but an internal error
//     (KindInternal) everywhere else.
//
// A store that ignores CRC32C checksums needs Options.FallbackChecksums. It verifies a presigned put or part only if
// Expected.MD5 is set, and keeps no CRC32C for uploads, or for a multipart Put without an expected checksum. A store
// that has only composite checksums for multipart uploads keeps no CRC32C for them either. SeaweedFS guesses the
// Content-Type of a presigned put that has none.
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
//	StartMultipart     1 put, and 1 more the first time
//	PutPart            1 put
//	CompleteMultipart  2 puts (ListParts and the completion), 1 get
//	AbortMultipart     free
//	presigning         none
//
// A write whose condition failed or whose outcome is unknown costs one more get.
//
// Store works alike with and without versioning. Versions reads and undeletes the objects that a versioned bucket keeps.
//
// Memory: Put holds one part at a time (Options.PartBytes), Open a read buffer of the SDK's.
//
// Non-goals: directory buckets (S3 Express One Zone), whose listings have no order; creating buckets or their rules (an
// incomplete upload that could not be aborted is left to the bucket's lifecycle rule), credentials,
// objects over 5 GiB.
package s3blob
