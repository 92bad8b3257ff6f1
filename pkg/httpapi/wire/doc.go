// Package wire defines the types of the HTTP API: the JSON bodies of requests and responses, and the binary stream of
// frames in which messages can be delivered. The server, the Go client and the CLI share it, and docs/openapi.yaml
// describes it for other clients.
//
// JSON field names are snake_case. Times are RFC 3339 in UTC with milliseconds, and durations are seconds as a float64.
// A pointer field is nil if it is omitted, which distinguishes absent from zero. Types whose names end in Answer are
// response bodies.
//
// A [Frame] has a header and the bytes of its messages as they are stored. [FrameReader] accepts untrusted input: it
// returns errors rather than panicking, and allocates a large payload only as its bytes arrive.
//
// The package validates only syntax, and does not send or retry requests. internal/transport/rest validates requests.
package wire
