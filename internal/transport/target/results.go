package target

import (
	"encoding/base64"
	"encoding/json"
	"errors"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The errors of results quote nothing from the response, because they become the reasons of dead letters.
var (
	errResultFields = errors.New("an entry of spillwayResults may have only the strings itemIdentifier, body, bodyBase64 and object, " +
		"and headers with strings as values")
	errResultBodies  = errors.New("an entry of spillwayResults may have only one of body, bodyBase64 and object")
	errResultBase64  = errors.New("bodyBase64 in spillwayResults is not standard base64")
	errResultObject  = errors.New("object in spillwayResults is not the name of an upload")
	errResultHeaders = errors.New("headers in spillwayResults exceed the limits of a message, or have an invalid name")
)

// parseResults returns the results in the value of spillwayResults, in the order of the event's messages.
func (e event) parseResults(list json.RawMessage) (results []trigger.MessageResult) {
	for _, en := range e.entriesOf("spillwayResults", list) {
		r := trigger.MessageResult{Err: en.err}
		if en.err == nil {
			r = parseResult(en.json)
		}
		r.Index = en.index
		results = append(results, r)
	}
	return results
}

func parseResult(text json.RawMessage) trigger.MessageResult {
	var in struct {
		ItemIdentifier           string
		Body, BodyBase64, Object *string
		Headers                  map[string]string
	}
	if decodeEntry(text, &in) != nil {
		return trigger.MessageResult{Err: errResultFields}
	}
	out := trigger.MessageResult{Headers: in.Headers}
	switch {
	case in.Body != nil && in.BodyBase64 != nil, in.Object != nil && (in.Body != nil || in.BodyBase64 != nil):
		out.Err = errResultBodies
	case queue.ValidateHeaders("headers", in.Headers) != nil:
		out.Err = errResultHeaders
	case in.Body != nil:
		out.Body = []byte(*in.Body)
	case in.BodyBase64 != nil:
		var err error
		if out.Body, err = base64.StdEncoding.DecodeString(*in.BodyBase64); err != nil {
			out.Err = errResultBase64
		}
	case in.Object != nil && blob.ValidateKey("object", *in.Object) != nil:
		out.Err = errResultObject
	case in.Object != nil:
		out.Object = *in.Object
	}
	return out
}
