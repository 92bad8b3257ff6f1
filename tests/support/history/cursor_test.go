package history

import (
	"testing"

	"github.com/spillway-mq/spillway/pkg/queue"
)

func claimID(n byte) queue.ClaimID { return queue.ClaimID{n} }

// claim returns a claim call that delivers message 0 with a visibility timeout of one second.
func claim(s Span, n byte, attempt uint32) *Claim {
	return &Claim{Span: s, Topic: "t", Subscription: "s", Visibility: ms(1000), Outcome: OK, Got: []Delivery{{ID: id(0), Body: "a", Claim: claimID(n), Attempt: attempt}}}
}

func settle(s Span, kind SettleKind, n byte, a Outcome) *Settle {
	return &Settle{Span: s, Topic: "t", Subscription: "s", Kind: kind, For: ms(1000), Receipts: []Settled{{ID: id(0), Claim: claimID(n), Outcome: a}}}
}

func noDelay(s *Settle) *Settle {
	s.For = 0
	return s
}

func uncounted(s *Settle) *Settle {
	s.For, s.Uncounted = 0, true
	return s
}

func TestCursor(t *testing.T) {
	sent := []*Produce{put(at(1, 0, 1), 0, "a")}
	lost := &Claim{Span: at(9, 1050, -1), Topic: "t", Subscription: "s", Visibility: ms(1000)}
	partial := History{Claims: []*Claim{
		claim(at(1, 10, 20), 1, 1),
		{Span: at(9, 1050, 1080), Topic: "t", Subscription: "s", Visibility: ms(1000), Outcome: OK},
		claim(at(2, 2100, 2110), 2, 3),
	}}
	seek := func(a Outcome) []*Reset {
		return []*Reset{{Span: at(3, 30, 40), Topic: "t", Subscription: "s", Outcome: a}}
	}
	cases := []checkCase{
		{name: "claim and ack", h: History{Claims: []*Claim{claim(at(1, 10, 20), 1, 1)}, Settles: []*Settle{settle(at(1, 30, 40), Ack, 1, OK), settle(at(1, 50, 60), Ack, 1, OK)}}},
		{name: "acked message delivered again", illegal: true, h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 5000, 5010), 2, 2)}, Settles: []*Settle{settle(at(1, 30, 40), Ack, 1, OK)},
		}},
		{name: "message of an unconfirmed ack delivered again", h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 5000, 5010), 2, 2)}, Settles: []*Settle{settle(at(1, 30, -1), Ack, 1, Unknown)},
		}},
		{name: "two holders", illegal: true, h: History{Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 500, 510), 2, 2)}}},
		{name: "two holders within the clocks' tolerance", o: Options{Tolerance: ms(600)}, h: History{Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 500, 510), 2, 2)}}},
		{name: "claimed again after the timeout", h: History{
			Claims:  []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 1005, 1015), 2, 2)},
			Settles: []*Settle{settle(at(1, 1100, 1110), Ack, 1, Rejected), settle(at(2, 1200, 1210), Ack, 2, OK)},
		}},
		{name: "an old receipt is accepted", illegal: true, h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 1005, 1015), 2, 2)}, Settles: []*Settle{settle(at(1, 1100, 1110), Ack, 1, OK)},
		}},
		{name: "an old receipt releases", illegal: true, h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 1005, 1015), 2, 2)}, Settles: []*Settle{noDelay(settle(at(1, 1100, 1110), Release, 1, OK))},
		}},
		{name: "a live claim is reported lost", illegal: true, h: History{Claims: []*Claim{claim(at(1, 10, 20), 1, 1)}, Settles: []*Settle{settle(at(1, 30, 40), Ack, 1, Rejected)}}},
		{name: "ack of a done message is reported lost", illegal: true, h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1)}, Settles: []*Settle{settle(at(1, 30, 40), Ack, 1, OK), settle(at(1, 50, 60), Ack, 1, Rejected)},
		}},
		{name: "released and claimed at once", h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 50, 60), 2, 2)}, Settles: []*Settle{noDelay(settle(at(1, 30, 40), Release, 1, OK))},
		}},
		{name: "claimed before its retry delay ends", illegal: true, h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 50, 60), 2, 2)}, Settles: []*Settle{settle(at(1, 30, 40), Release, 1, OK)},
		}},
		{name: "extended claim is honoured", h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 1900, 1910), 2, 2)}, Settles: []*Settle{settle(at(1, 900, 910), Extend, 1, OK)},
		}},
		{name: "extended claim is taken early", illegal: true, h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 1500, 1510), 2, 2)}, Settles: []*Settle{settle(at(1, 900, 910), Extend, 1, OK)},
		}},
		{name: "attempts do not grow", illegal: true, h: History{Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 2000, 2010), 2, 1)}}},
		{name: "a rejected release took effect", illegal: true, h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 50, 60), 2, 1)}, Settles: []*Settle{uncounted(settle(at(1, 30, 70), Release, 1, Rejected))},
		}},
		{name: "a release that was sent twice is rejected", o: Options{LossyStores: true}, h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 50, 60), 2, 1)}, Settles: []*Settle{uncounted(settle(at(1, 30, 70), Release, 1, Rejected))},
		}},
		{name: "uncounted release", h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 50, 60), 2, 1)}, Settles: []*Settle{uncounted(settle(at(1, 30, 40), Release, 1, OK))},
		}},
		{name: "a lost delivery", h: History{Claims: []*Claim{claim(at(1, 10, 20), 1, 1), lost, claim(at(2, 2100, 2110), 2, 3)}}},
		{name: "a lost delivery takes a receipt's claim", h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), lost, claim(at(2, 2100, 2110), 2, 3)}, Settles: []*Settle{settle(at(1, 2000, 2010), Ack, 1, Rejected)},
		}},
		{name: "a successful claim loses a delivery in an outage", o: Options{Outages: []Span{at(0, 1060, 1070)}}, h: partial},
		{name: "a successful claim loses a delivery before an outage", illegal: true, o: Options{Outages: []Span{at(0, 1090, 1100)}}, h: partial},
		{name: "a successful claim loses a delivery after an outage", illegal: true, o: Options{Outages: []Span{at(0, 1030, 1040)}}, h: partial},
		{name: "an attempt without a claim call", illegal: true, h: History{Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 2100, 2110), 2, 3)}}},
		{name: "a lost delivery ends early", illegal: true, h: History{Claims: []*Claim{claim(at(1, 10, 20), 1, 1), lost, claim(at(2, 1500, 1510), 2, 3)}}},
		{name: "done and delivered after a seek", h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 50, 60), 2, 1)}, Settles: []*Settle{settle(at(1, 22, 25), Ack, 1, OK)}, Resets: seek(OK),
		}},
		{name: "a receipt from before a seek is lost", h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 50, 60), 2, 1)}, Settles: []*Settle{settle(at(1, 70, 80), Ack, 1, Rejected)}, Resets: seek(OK),
		}},
		{name: "acked while a seek is called, and released before", h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1)}, Resets: seek(OK),
			Settles: []*Settle{settle(at(1, 22, 35), Ack, 1, OK), settle(at(2, 25, 28), Release, 1, Rejected)},
		}},
		{name: "an unconfirmed release before a seek", h: History{
			Claims:  []*Claim{claim(at(1, 2, 3), 1, 1), claim(at(1, 10, 20), 2, 1)},
			Settles: []*Settle{uncounted(settle(at(1, 5, -1), Release, 1, Unknown))}, Resets: seek(OK),
		}},
		{name: "a claim before a seek returns after it", h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 1015, 4000), 2, 2), claim(at(1, 2100, 2110), 3, 3)},
			Resets: []*Reset{{Span: at(3, 3000, 3010), Topic: "t", Subscription: "s", Outcome: OK}},
		}},
		{name: "a live claim is reported lost before a seek", illegal: true, h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1)}, Settles: []*Settle{settle(at(1, 22, 25), Release, 1, Rejected)}, Resets: seek(OK),
		}},
		{name: "two holders after a seek", illegal: true, h: History{
			Claims: []*Claim{claim(at(1, 50, 60), 1, 1), claim(at(2, 70, 80), 2, 2)}, Resets: seek(OK),
		}},
		{name: "two holders just after a seek", o: Options{Stale: ms(15)}, h: History{
			Claims: []*Claim{claim(at(1, 50, 60), 1, 1), claim(at(2, 70, 80), 2, 1)}, Resets: seek(OK),
		}},
		{name: "acked after a seek and delivered again", illegal: true, h: History{
			Claims: []*Claim{claim(at(1, 50, 60), 1, 1), claim(at(2, 5000, 5010), 2, 2)}, Settles: []*Settle{settle(at(1, 70, 80), Ack, 1, OK)}, Resets: seek(OK),
		}},
		{name: "a seek that had no effect", illegal: true, h: History{
			Claims: []*Claim{claim(at(1, 10, 20), 1, 1), claim(at(2, 50, 60), 2, 1)}, Settles: []*Settle{settle(at(1, 22, 25), Ack, 1, OK)}, Resets: seek(NoEffect),
		}},
		{name: "a dead letter", h: History{
			Claims:  []*Claim{{Span: at(1, 10, 20), Topic: "t", Subscription: "s", Visibility: ms(1000), Outcome: OK, Got: []Delivery{{ID: id(0), Body: "a", Claim: claimID(1), Attempt: 1, MayEnd: true}}}},
			Settles: []*Settle{noDelay(settle(at(1, 30, 40), Release, 1, OK)), settle(at(1, 50, 60), Ack, 1, OK)},
		}},
	}
	for i := range cases {
		cases[i].h.Produces = sent
	}
	runCases(t, cases)
}
