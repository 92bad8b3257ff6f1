package target

import (
	"cmp"
	"slices"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/tracecontext"
	"github.com/spillway-mq/spillway/internal/transport/sqsmsg"
)

// Lambda stops a chain of about 16 invocations of one function. It counts them in the X-Ray header, which the AWS SDKs
// copy onto the messages that the function sends. So an invocation must continue the header of its messages.
//
// An invocation has only one header. It gets that of the longest chain, because new messages would otherwise keep
// resetting the count of a loop. The batch's other messages inherit that count, and in a busy queue they would pass it on
// until Lambda stopped messages that never looped. Therefore only short chains share an invocation with shorter ones.

// maxSharedLoops is the highest count that a message can inherit from another message of its batch.
const maxSharedLoops = 3

func lineageOf(m *trigger.Message) tracecontext.Lineage {
	header, _ := m.Headers.Get(sqsmsg.HeaderTrace)
	return tracecontext.ParseLineage(header)
}

// longestLineage returns the X-Ray header for an invocation with these messages, or "" if none has a lineage.
func longestLineage(messages []trigger.Message) string {
	var longest tracecontext.Lineage
	for i := range messages {
		own := lineageOf(&messages[i])
		if longest.Header == "" || cmp.Or(own.Loops-longest.Loops, own.Requests-longest.Requests) > 0 {
			longest = own
		}
	}
	return longest.Header
}

// eventByLineage is like event, but ends the event before the first message that must not share its invocation.
func (o *Options) eventByLineage(b *trigger.Batch, from int) event {
	class := func(m *trigger.Message) int { return max(lineageOf(m).Loops, maxSharedLoops) }
	first, part := class(&b.Messages[from]), *b
	if n := slices.IndexFunc(b.Messages[from:], func(m trigger.Message) bool { return class(&m) != first }); n > 0 {
		part.Messages = b.Messages[:from+n]
	}
	return o.event(&part, from)
}
