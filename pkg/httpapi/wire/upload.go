package wire

// UploadsRequest is the body of POST uploads. Exactly one field besides Message is set. Objects requests URLs that upload an
// object in one PUT each, and the others are the steps of a multipart upload.
type UploadsRequest struct {
	// Objects are 1 to queue.MaxReferences.
	Objects  []ObjectIn         `json:"objects,omitzero"`
	Start    *MultipartStart    `json:"start,omitempty"`
	Sign     *MultipartSign     `json:"sign,omitempty"`
	Complete *MultipartComplete `json:"complete,omitempty"`
	Abort    *MultipartAbort    `json:"abort,omitempty"`
	// Message, if set, makes the request fail if the topic would refuse that message, before any byte is uploaded.
	Message *UploadMessage `json:"message,omitempty"`
}

// UploadMessage describes the message whose body is to be uploaded. Its fields are those of ReferenceIn.
type UploadMessage struct {
	Key       string            `json:"key,omitempty"`
	KeyBase64 string            `json:"key_base64,omitempty"`
	Headers   map[string]string `json:"headers,omitempty"`
	Delay     *float64          `json:"delay,omitempty"`
	DeliverAt *string           `json:"deliver_at,omitempty"`
	TTL       *float64          `json:"ttl,omitempty"`
	DedupID   string            `json:"dedup_id,omitempty"`
	// KeyDerived says that the sender will apply UploadsAnswer.PartitionKey.
	KeyDerived bool `json:"key_derived,omitempty"`
}

// ObjectIn describes one object to upload.
type ObjectIn struct {
	// Size is 0 to queue.MaxUploadBytes; it is required.
	Size *int64 `json:"size"`
	// Checksum is "crc32c:" and 8 lower-case hexadecimal digits; empty for none.
	Checksum string `json:"checksum,omitempty"`
	// MD5 is the object's MD5 digest in base64. It is used only if UploadsAnswer.MD5Required is set.
	MD5 string `json:"md5,omitempty"`
}

// MultipartStart begins a multipart upload.
type MultipartStart struct {
	// Size is 1 to queue.MaxUploadBytes.
	Size int64 `json:"size"`
	// ContentType becomes the header content-type of the message, unless its reference has that header.
	ContentType string `json:"content_type,omitempty"`
}

// MultipartSign requests URLs for parts. It may be repeated, for example after a URL has expired.
type MultipartSign struct {
	Object string `json:"object"`
	// Parts are 1 to queue.MaxReferences.
	Parts []PartIn `json:"parts"`
}

// PartIn describes one part to upload.
type PartIn struct {
	// Number is 1 to Multipart.Parts.
	Number int `json:"number"`
	// Checksum and MD5 are those of the part, in the formats of ObjectIn. Checksum is required.
	Checksum string `json:"checksum"`
	MD5      string `json:"md5,omitempty"`
}

// MultipartComplete turns the parts into an object that can be submitted. It may be repeated.
type MultipartComplete struct {
	Object string `json:"object"`
	// Checksum is that of the whole object; it is required.
	Checksum string `json:"checksum"`
}

// MultipartAbort frees the parts of an upload that will not be completed. It may be repeated.
type MultipartAbort struct {
	Object string `json:"object"`
}

// UploadsAnswer is the response to POST uploads.
type UploadsAnswer struct {
	// Uploads has one upload for each requested object or part, in order.
	Uploads []Upload `json:"uploads"`
	// Multipart is the response to UploadsRequest.Start.
	Multipart *Multipart `json:"multipart,omitempty"`
	// MD5Required says that the object store may ignore the checksum of an object or part, and verifies only its MD5.
	MD5Required bool `json:"md5_required,omitempty"`
	// PartitionKey is the topic's rule, which the sender has to apply to an upload. See queue.KeyRule.
	PartitionKey string `json:"partition_key,omitempty"`
}

// Multipart is a multipart upload in progress.
type Multipart struct {
	Object string `json:"object"`
	// PartSize is the size in bytes of every part but the last, and Parts is their number.
	PartSize int64 `json:"part_size"`
	Parts    int   `json:"parts"`
}

// Upload is a presigned upload for one object or part, or an Error.
type Upload struct {
	Object string `json:"object,omitempty"`
	URL    string `json:"url,omitempty"`
	Method string `json:"method,omitempty"`
	// Headers must be sent unchanged.
	Headers   map[string]string `json:"headers,omitempty"`
	ExpiresAt Time              `json:"expires_at,omitzero"`
	Error     *Error            `json:"error,omitempty"`
}
