package blob_test

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestCombinedChecksumIsThatOfTheJoinedBytes(t *testing.T) {
	data := bytes.Repeat([]byte("0123456789abcdefghijklm"), 3000)
	for _, at := range []int{0, 1, 7, 256, 4097, len(data) - 1, len(data)} {
		got := blob.CombineCRC32C(blob.CRC32C(data[:at]), blob.CRC32C(data[at:]), int64(len(data)-at))
		if want := blob.CRC32C(data); got != want {
			t.Errorf("split at %d: got %08x, want %08x", at, got, want)
		}
	}
}

func TestPartsTileTheObject(t *testing.T) {
	for _, size := range []int64{1, blob.PartBytes, blob.PartBytes + 1, queue.MaxUploadBytes} {
		up, end := blob.Multipart{Size: size}, int64(0)
		for number := 1; number <= up.Parts(); number++ {
			span, err := up.Part(number)
			if err != nil || span.Pos != end || span.Len < 1 || span.Len > blob.PartBytes {
				t.Fatalf("size %d, part %d: got %v, %v", size, number, span, err)
			}
			end += span.Len
		}
		if end != size {
			t.Errorf("the parts of %d bytes end at %d", size, end)
		}
		for _, number := range []int{0, up.Parts() + 1} {
			if _, err := up.Part(number); !queue.Is(err, queue.KindInvalid) {
				t.Errorf("size %d, part %d: got %v, want an invalid argument", size, number, err)
			}
		}
	}
}

func TestNoteFormatIsPinned(t *testing.T) {
	const upload, want = "uploads/t/a", `{"content_type":"video/mp4","multipart_id":"m","size":7}`
	store, note := memblob.New(t, time.Now, memblob.Options{}), blob.UploadNote{ContentType: "video/mp4", MultipartID: "m", Size: 7}
	if err := blob.PutNote(t.Context(), store, upload, note); err != nil {
		t.Fatal(err)
	}
	if data, err := store.Get(t.Context(), "uploads/t/a-note", blob.Span{}, nil); err != nil || string(data) != want {
		t.Errorf("stored %s, %v; want %s", data, err, want)
	}
	if got, err := blob.GetNote(t.Context(), store, upload); err != nil || got != note {
		t.Errorf("read %+v, %v; want %+v", got, err, note)
	}
}

func TestOnlyMediaAreServedWithTheirType(t *testing.T) {
	for contentType, want := range map[string]string{
		"video/mp4":                "video/mp4",
		`Video/WebM; codecs="vp9"`: "video/webm",
		"audio/mpeg":               "audio/mpeg",
		"image/png":                "image/png",
		"image/svg+xml":            blob.UnknownType,
		"video/x+xml":              blob.UnknownType,
		"video/mp4, text/html":     blob.UnknownType,
		"video/mp4&expires=1":      blob.UnknownType,
		"video/mp4\r\nA: b":        blob.UnknownType,
		"text/html":                blob.UnknownType,
		"application/pdf":          blob.UnknownType,
		"":                         blob.UnknownType,
	} {
		if got := blob.ServedType(contentType); got != want {
			t.Errorf("%q is served as %q, want %q", contentType, got, want)
		}
	}
}

func TestDefaultAndMalformedTypesAreNotDeclared(t *testing.T) {
	for contentType, declared := range map[string]bool{
		"text/csv; charset=utf-8":           true,
		"image/svg+xml":                     true,
		"application/octet-stream":          false,
		"binary/octet-stream":               false,
		"application/x-www-form-urlencoded": false,
		"video":                             false,
		"text/plain; name=ä":                false,
		"text/" + strings.Repeat("x", 251):  false,
	} {
		if got := blob.DeclaredType(contentType); (got == contentType) != declared || !declared && got != "" {
			t.Errorf("%q is declared as %q", contentType, got)
		}
	}
}
