package rest

import (
	"mime"
	"net/http"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

// wantsFrames reports whether the caller would rather have a stream of frames than JSON. Wildcards stand for JSON, and
// JSON wins a tie: a caller that got frames by mistake would not find its messages, which stay claimed.
func wantsFrames(r *http.Request) bool {
	accept := r.Header.Values("Accept")
	return quality(accept, wire.MediaTypeBatch) > quality(accept, wire.MediaTypeJSON, "application/*", "*/*")
}

// quality is the weight of the first of names that the header lists (RFC 9110, 12.4.2): of an encoding or a media type, then
// of the wildcards that cover it. It is 0 if there is none.
func quality(header []string, names ...string) float64 {
	given := make(map[string]float64)
	for part := range strings.SplitSeq(strings.Join(header, ","), ",") {
		name, params, err := mime.ParseMediaType(part)
		if err != nil {
			continue
		}
		q, err := strconv.ParseFloat(params["q"], 64)
		if err != nil || q < 0 || q > 1 {
			q = 1
		}
		given[name] = max(given[name], q)
	}
	for _, name := range names {
		if q, ok := given[name]; ok {
			return q
		}
	}
	return 0
}
