package blob

import (
	"bytes"
	"context"
	"encoding/json"
	"strings"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// noteSuffix turns the key of an upload into that of its note. The name of an upload has no dash.
const noteSuffix = "-note"

// UploadNote holds what the server must remember about an upload until it is submitted. It is a small JSON object beside
// the upload. No ref points to it, so the upload sweep deletes it, and aborts the multipart upload that it names.
//
// A multipart upload always has a note. A single PUT has one only if it has a type and the store keeps no types.
type UploadNote struct {
	ContentType string `json:"content_type,omitempty"`
	// MultipartID and Size are set for a multipart upload.
	MultipartID string `json:"multipart_id,omitempty"`
	Size        int64  `json:"size,omitempty"`
}

// NoteKey returns the key of an upload's note.
func NoteKey(upload string) string { return upload + noteSuffix }

// UploadOfNote returns the key of the upload that a note describes. ok is false if key is not that of a note.
func UploadOfNote(key string) (upload string, ok bool) {
	upload, ok = strings.CutSuffix(key, noteSuffix)
	return upload, ok && strings.HasPrefix(key, PrefixUploads)
}

// Multipart returns the multipart upload that the note of upload names. ok is false if it names none.
func (n UploadNote) Multipart(upload string) (up Multipart, ok bool) {
	return Multipart{Key: upload, ID: n.MultipartID, Size: n.Size}, n.MultipartID != ""
}

// PutNote stores the note of an upload. If there is one already, it stays.
func PutNote(ctx context.Context, s Store, upload string, note UploadNote) error {
	data, _ := json.Marshal(note) // strings and numbers always encode
	_, err := s.Put(ctx, NoteKey(upload), bytes.NewReader(data), Expected{Size: int64(len(data)), CRC32C: CRC32C(data), HasCRC32C: true})
	if queue.Is(err, queue.KindExists) {
		return nil
	}
	return err
}

// GetNote reads the note of an upload. It returns NotFound if there is none.
func GetNote(ctx context.Context, s Store, upload string) (UploadNote, error) {
	data, err := s.Get(ctx, NoteKey(upload), Span{}, nil)
	if err != nil {
		return UploadNote{}, err
	}
	var note UploadNote
	if err := json.Unmarshal(data, &note); err != nil {
		return UploadNote{}, &queue.Error{Op: "read upload note", Subject: upload, Kind: queue.KindCorrupt, Err: err}
	}
	return note, nil
}
