package queue

// Row is one message with all its stored fields, as a row of an exported file or of a topic's history.
type Row struct {
	Segment SegmentID
	Offset  Offset
	// Key is empty for a message without a key.
	Key []byte
	// Body is nil, with a nonzero Size, if the body is too large for the row. It can then be fetched by the message ID.
	Body []byte
	// Size is the length of the body in bytes.
	Size    int64
	Headers map[string]string
	// Created is the commit time, and Visible is when the message became claimable. Expires is 0 if the message never
	// expires.
	Created, Visible, Expires Millis
}
