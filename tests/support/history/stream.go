package history

import (
	"fmt"
	"maps"
	"slices"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// The admission model checks who may write to a topic. A seal or fence first marks the topic, after which writers may
// be rejected, and then completes, after which they must be. Fence epochs are consecutive.
//
// The window model checks the part of a segment that one topic exposes. Appends are consecutive, and a fork at the
// latest position ends where the segment ended at some moment during the call. No client receives a truncated message,
// and no subscriber receives an acked one.

const (
	admissionModel = "admission"
	windowModel    = "window"
)

// StreamKind is the kind of a Stream.
type StreamKind string

// The kinds of a Stream for the admission model. A successful call is recorded as both a mark and its completion.
const (
	MarkSeal     StreamKind = "mark seal"
	CompleteSeal StreamKind = "complete seal"
	// MarkFence sets the topic's token to Token at Epoch, provided that it is IfToken, or observes that both are
	// already set.
	MarkFence     StreamKind = "mark fence"
	CompleteFence StreamKind = "complete fence"
	// Admitted, FencedOut and SealedOut are the responses to a writer that presented Token.
	Admitted  StreamKind = "admitted"
	FencedOut StreamKind = "fenced out"
	SealedOut StreamKind = "sealed out"
)

// The kinds of a Stream for the window model, which concern the offsets [Lo, Hi) of Segment.
const (
	Appended StreamKind = "appended"
	// EndsAt observes that Hi is the next offset, through the cut of a fork or the rejection of a conditional append.
	EndsAt    StreamKind = "ends at"
	Truncated StreamKind = "truncated"
	Shown     StreamKind = "shown"
	// Claimed and Acked refer to the topic's only subscription.
	Claimed StreamKind = "claimed"
	Acked   StreamKind = "acked"
	// reaches is the second half of a Shown or Claimed. The two are separate because a call that began before a
	// truncation may return messages that were appended after it.
	reaches StreamKind = "reaches"
)

// Stream is a change or an observation of one topic. If its outcome is unknown, its Return is Open.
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

// readOnly implements step.
func (t streamStep) readOnly() bool {
	return t.Kind != MarkSeal && t.Kind != MarkFence && t.Kind != Appended
}

// String implements step.
func (t streamStep) String() string {
	if t.Segment != "" {
		return fmt.Sprintf("%s [%d, %d)", t.Kind, t.Lo, t.Hi)
	}
	return fmt.Sprintf("%s: token %q, epoch %d", t.Kind, t.Token, t.Epoch)
}

type admission struct {
	// tokens holds the fencing tokens by epoch. Those from index complete onward may still be admitted.
	tokens         []string
	complete       uint64
	marked, sealed bool
}

func (s admission) equal(o admission) bool {
	return slices.Equal(s.tokens, o.tokens) && s.complete == o.complete && s.marked == o.marked && s.sealed == o.sealed
}

func nextAdmission(s admission, t streamStep) (_ admission, ok bool) {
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

// add appends an operation, or merges it into the previous one if they are adjacent ranges of the same call. The search
// would otherwise try all subsets of those ranges.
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
			parts[key] = &part{
				model: admissionModel, key: string(op.Topic),
				states: nondeterministic(admission{tokens: []string{""}}, orNever(nextAdmission), admission.equal),
			}
		default:
			parts[key] = &part{model: windowModel, key: key, states: nondeterministic(window{}, orNever(nextWindow), window.equal)}
		}
		own := *op
		if own.Kind == Acked || own.Kind == Truncated {
			own.Call = own.Return // they only forbid, so the last moment is the most permissive, and fixing it shortens the search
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
