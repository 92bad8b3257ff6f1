package rest

import (
	"log/slog"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// sendOutcome records the rejections of a request that adds messages. A batch can have the status 200 although all of its
// messages were rejected.
type sendOutcome struct {
	// topic is empty unless the request is a send.
	topic string
	// rejected counts the rejected messages by error code.
	rejected map[queue.Code]int
}

func (o *sendOutcome) reject(code queue.Code, messages int) {
	if o.topic == "" {
		return
	}
	if o.rejected == nil {
		o.rejected = make(map[queue.Code]int)
	}
	o.rejected[code] += messages
}

// counts returns Observation.RejectedSends. code is that of the whole request.
func (o *sendOutcome) counts(code queue.Code) map[queue.Code]int {
	switch {
	case o.topic == "" || code == queue.CodeCanceled:
		return nil
	case code != "":
		return map[queue.Code]int{code: 1}
	}
	return o.rejected
}

// logAttrs omits the texts of the errors, which can quote a message's attributes.
func (o *sendOutcome) logAttrs() []slog.Attr {
	if len(o.rejected) == 0 {
		return nil
	}
	attrs := []slog.Attr{slog.String("topic", o.topic)}
	for _, code := range slices.Sorted(maps.Keys(o.rejected)) {
		attrs = append(attrs, slog.Int("rejected."+string(code), o.rejected[code]))
	}
	return attrs
}

// hasNewRejection notes the rejected messages of a send, and reports whether their topic has not had one of their codes in the
// current interval.
func (l logLimits) hasNewRejection(o *sendOutcome) (found bool) {
	for code := range o.rejected {
		if l.refusals.Allow(o.topic + " " + string(code)) {
			found = true
		}
	}
	return found
}

// NoteFailedEntry reports the error code of a failed batch entry. It is counted if the request is a send.
func (x *Exchange) NoteFailedEntry(code string) {
	x.Writer.(*responseWriter).send.reject(queue.Code(code), 1)
}
