package sqsapi_test

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// XML writes & with five bytes, and JSON with one.
func TestTextWithTooManyEscapesIsReturnedInBase64(t *testing.T) {
	simulate(t, func(f *fixture) {
		const limit = 100_000
		narrow, text := f.process(f.records, rest.Deps{MaxResponseBytes: limit}), strings.Repeat("&", 30_000)
		q := narrow.create("q")
		narrow.send(q, text, text)
		f.wantEqual(bodies(narrow.receive(q, 1)), text)
		got := narrow.serve(formRequest("/000000000000/q", "Action=ReceiveMessage&MessageAttributeName.1=All")).Body.String()
		f.wantContains(got, base64.StdEncoding.EncodeToString([]byte(text)), "spillway-body-encoding")
		if len(got) > limit {
			f.Errorf("got a response of %d bytes, want at most %d", len(got), limit)
		}
	})
}
