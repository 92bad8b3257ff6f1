package history

import (
	"fmt"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// The model of a gate, who may write to a topic: a seal or fence first marks the topic, from when on writers may be refused, and
// is then complete, from when on they are. Epochs of the fence follow one another.
//
// The model of a window, a segment as one topic has it: appends follow one another, a fork at the latest position ends where the
// segment did at some moment of the call, and nobody gets what was truncated, nor a subscriber what was acknowledged.

const (
	gateName   = "gate"
	windowName = "window"
)

// StreamKind is what a Stream does.
type StreamKind string

// The kinds of a Stream that are about a gate. A call that was answered is both a mark and its completion.
const (
	MarkSeal     StreamKind = "mark seal"
	CompleteSeal StreamKind = "complete seal"
	// MarkFence gives the topic Token under Epoch, if it has IfToken; or finds that it has both.
	MarkFence     StreamKind = "mark fence"
	CompleteFence StreamKind = "complete fence"
	// Admitted, FencedOut and SealedOut are answers to a writer with Token.
	Admitted  StreamKind = "admitted"
	FencedOut StreamKind = "fenced out"
	SealedOut StreamKind = "sealed out"
)

// The kinds of a Stream that are about the offsets [Lo, Hi) of a Segment.
const (
	Appended StreamKind = "appended"
	// EndsAt finds that Hi is the next offset: the cut of a fork, or the refusal of a conditional append.
	EndsAt    StreamKind = "ends at"
	Truncated StreamKind = "truncated"
	Shown     StreamKind = "shown"
	// Claimed and Acked are of the topic's only subscription.
	Claimed StreamKind = "claimed"
	Acked   StreamKind = "acked"
	// reaches is the second half of a Shown or Claimed: a call may get what was appended after a truncation that it began before.
	reaches StreamKind = "reaches"
)

// Stream is what a call did to one topic, or learned of it. If its outcome is unknown, its Return is Open.
type Stream struct {
	Span
	Kind    StreamKind
	Topic   queue.TopicID
	Token   string
	IfToken *string
	Epoch   uint64
	Segment queue.SegmentID
	Lo, Hi  queue.Offset
}

type streamStep struct{ *Stream }

// observes implements step.
func (t streamStep) observes() bool {
	return t.Kind != MarkSeal && t.Kind != MarkFence && t.Kind != Appended
}

// String implements step.
func (t streamStep) String() string {
	if t.Segment != "" {
		return fmt.Sprintf("%s [%d, %d)", t.Kind, t.Lo, t.Hi)
	}
	return fmt.Sprintf("%s: token %q, epoch %d", t.Kind, t.Token, t.Epoch)
}

type gate struct {
	// tokens are by epoch. Those from complete on may still pass.
	tokens         []string
	complete       uint64
	marked, sealed bool
}

func (s gate) equal(o gate) bool {
	return slices.Equal(s.tokens, o.tokens) && s.complete == o.complete && s.marked == o.marked && s.sealed == o.sealed
}

func nextGate(s gate, t streamStep) (_ gate, ok bool) {
	next, token := uint64(len(s.tokens)), s.tokens[len(s.tokens)-1]
	switch t.Kind {
	case MarkSeal:
		s.marked, ok = true, true
	case CompleteSeal:
		s.sealed, ok = true, s.marked
	case MarkFence:
		if t.Token == token {
			return s, t.Epoch == next-1 && !s.marked
		}
		s.tokens = append(slices.Clone(s.tokens), t.Token)
		ok = t.Epoch == next && !s.marked && (t.IfToken == nil || *t.IfToken == token)
	case CompleteFence:
		s.complete, ok = max(s.complete, t.Epoch), t.Epoch < next
	case Admitted:
		ok = !s.sealed && slices.Contains(s.tokens[s.complete:], t.Token)
	case FencedOut:
		ok = t.Token != token
	default:
		ok = t.Kind == SealedOut && s.marked
	}
	return s, ok
}

type window struct {
	start, next queue.Offset
	// acked is sorted.
	acked []queue.Offset
}

func (s window) equal(o window) bool {
	return s.start == o.start && s.next == o.next && slices.Equal(s.acked, o.acked)
}

func nextWindow(s window, t streamStep) (_ window, ok bool) {
	switch t.Kind {
	case Appended:
		s.next, ok = t.Hi, s.next == t.Lo
	case EndsAt:
		ok = s.next == t.Hi
	case Truncated:
		s.start, ok = max(s.start, t.Hi), true
	case Acked:
		s.acked, ok = slices.Clone(s.acked), true
		for off := t.Lo; off < t.Hi; off++ {
			s.acked = append(s.acked, off)
		}
		slices.Sort(s.acked)
	case reaches:
		ok = t.Hi <= s.next
	default:
		acked := slices.ContainsFunc(s.acked, func(off queue.Offset) bool { return t.Lo <= off && off < t.Hi })
		ok = s.start <= t.Lo && (t.Kind == Shown || !acked)
	}
	return s, ok
}

// orNever lets an operation whose outcome is unknown have no effect.
func orNever[S any](next func(S, streamStep) (S, bool)) func(S, streamStep) []S {
	return func(s S, t streamStep) (out []S) {
		if n, ok := next(s, t); ok {
			out = append(out, n)
		}
		if t.Return == Open {
			out = append(out, s)
		}
		return out
	}
}

// add joins an operation with the last one if they are runs of one call that follow each other. The search would try all subsets
// of those.
func (p *part) add(op *Stream) {
	if n := len(p.steps); n > 0 && op.Lo < op.Hi {
		if last, _ := p.steps[n-1].(streamStep); last.Span == op.Span && last.Kind == op.Kind && last.Hi == op.Lo {
			last.Hi = op.Hi
			return
		}
	}
	p.steps = append(p.steps, streamStep{op})
}

func streamParts(h *History) (out []part) {
	parts, ends := make(map[string]*part), make(map[string][]*Stream)
	for _, op := range h.Streams {
		key := fmt.Sprint(op.Topic, " ", op.Segment)
		switch {
		case parts[key] != nil:
		case op.Segment == "":
			parts[key] = &part{model: gateName, key: string(op.Topic), states: several(gate{tokens: []string{""}}, orNever(nextGate), gate.equal)}
		default:
			parts[key] = &part{model: windowName, key: key, states: several(window{}, orNever(nextWindow), window.equal)}
		}
		own := *op
		if own.Kind == Acked || own.Kind == Truncated {
			own.Call = own.Return // they only forbid, so the last moment excuses all that any does, and there is less to search
		}
		if own.Kind == Shown || own.Kind == Claimed {
			end := own
			end.Kind, end.Call, own.Return = reaches, own.Return, own.Call
			ends[key] = append(ends[key], &end)
		}
		parts[key].add(&own)
	}
	for _, key := range slices.Sorted(maps.Keys(parts)) {
		for _, end := range ends[key] {
			parts[key].add(end)
		}
		out = append(out, *parts[key])
	}
	return out
}
