package history

import "testing"

// put returns a produce call whose messages were acknowledged at consecutive offsets from off.
func put(s Span, off int, bodies ...string) *Produce {
	p := &Produce{Span: s, Topic: "t"}
	for i, b := range bodies {
		p.Messages = append(p.Messages, Sent{Body: b, Outcome: OK, At: id(off + i)})
	}
	return p
}

// unacked returns a produce call with one message that was not acknowledged.
func unacked(s Span, body string, a Outcome) *Produce {
	return &Produce{Span: s, Topic: "t", Messages: []Sent{{Body: body, Outcome: a}}}
}

// read returns a read of bodies, starting at offset from. An empty body is a skipped offset.
func read(s Span, from int, end bool, bodies ...string) *Read {
	r := &Read{Span: s, Topic: "t", Segment: "seg", From: id(from).Offset, Next: id(from + len(bodies)).Offset, AtEnd: end}
	for i, b := range bodies {
		if b != "" {
			r.Seen = append(r.Seen, Seen{id(from + i).Offset, b})
		}
	}
	return r
}

func sealed(r *Read) *Read {
	r.Sealed = true
	return r
}

func expiring(p *Produce) *Produce {
	for i := range p.Messages {
		p.Messages[i].MayExpire = true
	}
	return p
}

// retained lets retention drop a call's messages from the time until.
func retained(p *Produce, until int) *Produce {
	for i := range p.Messages {
		p.Messages[i].Retention = at(0, until, until).Call - p.Call
	}
	return p
}

func TestLog(t *testing.T) {
	runCases(t, []checkCase{
		{name: "appends and reads", h: History{
			Produces: []*Produce{put(at(1, 0, 10), 0, "a", "b"), put(at(2, 5, 30), 2, "c")},
			Reads:    []*Read{read(at(3, 0, 1), 0, true), read(at(3, 11, 12), 0, false, "a", "b"), read(at(3, 31, 40), 1, true, "b", "c")},
		}},
		{name: "a concurrent read sees an unacknowledged write", h: History{
			Produces: []*Produce{put(at(1, 0, 100), 0, "a")},
			Reads:    []*Read{read(at(2, 10, 20), 0, true, "a"), read(at(2, 30, 40), 0, true, "a")},
		}},
		{name: "what was seen vanishes", illegal: true, h: History{
			Produces: []*Produce{put(at(1, 0, 100), 0, "a")},
			Reads:    []*Read{read(at(2, 10, 20), 0, true, "a"), read(at(3, 30, 40), 0, true)},
		}},
		{name: "lost acknowledged write", illegal: true, h: History{
			Produces: []*Produce{put(at(1, 0, 10), 0, "a")},
			Reads:    []*Read{read(at(2, 20, 30), 0, true)},
		}},
		{name: "acknowledged write replaced", illegal: true, h: History{
			Produces: []*Produce{put(at(1, 0, 10), 0, "a"), put(at(2, 20, 30), 0, "b")},
			Reads:    []*Read{read(at(2, 40, 50), 0, true, "b")},
		}},
		{name: "acknowledged write skipped", illegal: true, h: History{
			Produces: []*Produce{put(at(1, 0, 10), 0, "a", "b")},
			Reads:    []*Read{read(at(2, 20, 30), 0, true, "", "b")},
		}},
		{name: "write skipped by a read in which its retention ends", h: History{
			Produces: []*Produce{retained(put(at(1, 500, 510), 0, "a"), 1000)},
			Reads:    []*Read{read(at(2, 900, 1000), 0, true, "")},
		}},
		{name: "write skipped before its retention ends", illegal: true, h: History{
			Produces: []*Produce{retained(put(at(1, 500, 510), 0, "a"), 1000)},
			Reads:    []*Read{read(at(2, 700, 800), 0, true, "")},
		}},
		{name: "expired write skipped", h: History{
			Produces: []*Produce{expiring(put(at(1, 0, 10), 0, "a")), put(at(1, 11, 12), 1, "b")},
			Reads:    []*Read{read(at(2, 20, 30), 0, true, "", "b")},
		}},
		{name: "doubled write", illegal: true, h: History{
			Produces: []*Produce{put(at(1, 0, 10), 0, "a"), put(at(1, 11, 12), 1, "b")},
			Reads:    []*Read{read(at(2, 20, 30), 0, true, "a", "b", "a")},
		}},
		{name: "doubled write of unknown outcome", illegal: true, h: History{
			Produces: []*Produce{unacked(at(1, 0, -1), "a", Unknown)},
			Reads:    []*Read{read(at(2, 20, 30), 0, true, "a"), read(at(2, 40, 50), 0, true, "a", "a")},
		}},
		{name: "stale read", illegal: true, h: History{
			Produces: []*Produce{put(at(1, 0, 10), 0, "a"), put(at(1, 20, 30), 1, "b")},
			Reads:    []*Read{read(at(1, 40, 50), 0, true, "a")},
		}},
		{name: "an acknowledged batch is half there", illegal: true, h: History{
			Produces: []*Produce{put(at(1, 0, 100), 0, "a", "b")},
			Reads:    []*Read{read(at(2, 20, 30), 0, true, "a")},
		}},
		{name: "order of acknowledged writes reversed", illegal: true, h: History{
			Produces: []*Produce{put(at(1, 0, 10), 1, "a"), put(at(1, 20, 30), 0, "b")},
		}},
		{name: "two writes at one offset", illegal: true, h: History{
			Produces: []*Produce{put(at(1, 0, 10), 0, "a"), put(at(2, 0, 10), 0, "b")},
		}},
		{name: "a write of unknown outcome comes late", h: History{
			Produces: []*Produce{unacked(at(1, 0, -1), "a", Unknown), put(at(2, 10, 20), 0, "b")},
			Reads:    []*Read{read(at(2, 30, 40), 0, true, "b"), read(at(2, 50, 60), 0, true, "b", "a")},
		}},
		{name: "a write of unknown outcome never seen takes an offset", h: History{
			Produces: []*Produce{unacked(at(1, 0, -1), "a", Unknown), put(at(2, 10, 20), 1, "b")},
		}},
		{name: "an offset without a produced message", illegal: true, h: History{
			Produces: []*Produce{unacked(at(1, 0, 5), "a", NoEffect), put(at(2, 10, 20), 1, "b")},
		}},
		{name: "a rejected write is stored", illegal: true, h: History{
			Produces: []*Produce{unacked(at(1, 0, 5), "a", NoEffect)},
			Reads:    []*Read{read(at(2, 20, 30), 0, true, "a")},
		}},
		{name: "a message that nobody sent", illegal: true, h: History{
			Reads: []*Read{read(at(2, 20, 30), 0, true, "x")},
		}},
		{name: "a dead letter", o: Options{DeadLetterTopics: []string{"t"}}, h: History{
			Reads: []*Read{read(at(2, 20, 30), 0, true, "x")},
		}},
		{name: "a message read before it was sent", illegal: true, h: History{
			Produces: []*Produce{put(at(1, 50, 60), 0, "a")},
			Reads:    []*Read{read(at(2, 20, 30), 0, true, "a")},
		}},
		{name: "sealed", h: History{
			Produces: []*Produce{put(at(1, 0, 10), 0, "a")},
			Reads:    []*Read{sealed(read(at(2, 20, 30), 0, true, "a"))},
		}},
		{name: "append after the seal", illegal: true, h: History{
			Produces: []*Produce{put(at(1, 0, 10), 0, "a"), put(at(1, 40, 50), 1, "b")},
			Reads:    []*Read{sealed(read(at(2, 20, 30), 0, true, "a"))},
		}},
		{name: "a delivery shows what is not there", illegal: true, h: History{
			Produces: []*Produce{put(at(1, 0, 10), 0, "a")},
			Claims:   []*Claim{{Span: at(2, 20, 30), Topic: "t", Subscription: "s", Outcome: OK, Got: []Delivery{{ID: id(0), Body: "b", Attempt: 1}}}},
		}},
	})
}
