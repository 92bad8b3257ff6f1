package sqsapi_test

import (
	"encoding/base64"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/transport/rest"
)

// XML writes & with five bytes, and JSON with one.
func TestTextWithTooManyEscapesComesInBase64(t *testing.T) {
	simulate(t, func(r *rig) {
		const limit = 100_000
		narrow, text := r.process(r.records, rest.Deps{MaxResponseBytes: limit}), strings.Repeat("&", 30_000)
		q := narrow.create("q")
		narrow.send(q, text, text)
		r.equal(bodies(narrow.receive(q, 1)), text)
		got := narrow.serve(formRequest("/000000000000/q", "Action=ReceiveMessage&MessageAttributeName.1=All")).Body.String()
		if r.has(got, base64.StdEncoding.EncodeToString([]byte(text)), "spillway-body-encoding"); len(got) > limit {
			r.Errorf("the response has %d bytes", len(got))
		}
	})
}
