package history

import "testing"

func lease(s Span, kind LeaseKind, epoch, value uint64, a Outcome) *Lease {
	return &Lease{Span: s, Name: "l", Kind: kind, Epoch: epoch, Value: value, TTL: ms(1000), Outcome: a}
}

func TestLease(t *testing.T) {
	first := lease(at(1, 10, 20), Acquire, 1, 0, OK)
	cases := []struct {
		name    string
		illegal bool
		steps   []*Lease
	}{
		{"acquired, renewed, released and acquired", false, []*Lease{
			first, lease(at(2, 30, 40), Acquire, 0, 0, Rejected), lease(at(1, 50, 60), Commit, 1, 7, OK), lease(at(1, 70, 75), Holds, 1, 0, OK),
			lease(at(1, 80, 90), ReleaseLease, 1, 0, OK), lease(at(2, 100, 110), Acquire, 2, 7, OK),
		}},
		{"taken over after it expires", false, []*Lease{first, lease(at(2, 1005, 1015), Acquire, 2, 0, OK), lease(at(1, 1100, 1110), Commit, 1, 7, Rejected)}},
		{"taken over before it expires", true, []*Lease{first, lease(at(2, 500, 510), Acquire, 2, 0, OK)}},
		{"taken over before its renewal expires", true, []*Lease{first, lease(at(1, 900, 910), Commit, 1, 7, OK), lease(at(2, 1500, 1510), Acquire, 2, 7, OK)}},
		{"two holders consider it valid", true, []*Lease{first, lease(at(2, 1005, 1015), Acquire, 2, 0, OK), lease(at(1, 1100, 1110), Holds, 1, 0, OK)}},
		{"an epoch comes twice", true, []*Lease{first, lease(at(2, 1100, 1110), Acquire, 1, 0, OK)}},
		{"an epoch is left out", true, []*Lease{first, lease(at(2, 1100, 1110), Acquire, 3, 0, OK)}},
		{"an epoch goes to an acquire whose response was lost", false, []*Lease{first, lease(at(3, 1020, -1), Acquire, 0, 0, Unknown), lease(at(2, 2100, 2110), Acquire, 3, 0, OK)}},
		{"a write of an old epoch takes effect", true, []*Lease{
			first, lease(at(2, 1100, 1110), Acquire, 2, 0, OK), lease(at(1, 1200, 1210), Commit, 1, 7, OK),
		}},
		{"a fenced write takes effect", true, []*Lease{
			first, lease(at(2, 1100, 1110), Acquire, 2, 0, OK), lease(at(1, 1200, 1210), Commit, 1, 7, Rejected), lease(at(3, 2200, 2210), Acquire, 3, 7, OK),
		}},
		{"an acknowledged write is lost", true, []*Lease{first, lease(at(1, 50, 60), Commit, 1, 7, OK), lease(at(2, 1100, 1110), Acquire, 2, 0, OK)}},
		{"an unconfirmed write took effect", false, []*Lease{first, lease(at(1, 50, -1), Commit, 1, 7, Unknown), lease(at(2, 1100, 1110), Acquire, 2, 7, OK)}},
		{"an unconfirmed write took no effect", false, []*Lease{first, lease(at(1, 50, -1), Commit, 1, 7, Unknown), lease(at(2, 1100, 1110), Acquire, 2, 0, OK)}},
		{"an unconfirmed write of an old epoch comes late", true, []*Lease{
			first, lease(at(1, 50, -1), Commit, 1, 7, Unknown), lease(at(2, 1100, 1110), Acquire, 2, 0, OK), lease(at(3, 2200, 2210), Acquire, 3, 7, OK),
		}},
		{"a holder is fenced", true, []*Lease{first, lease(at(1, 50, 60), Commit, 1, 7, Rejected)}},
		{"a released lease cannot be acquired", true, []*Lease{first, lease(at(1, 50, 60), ReleaseLease, 1, 0, OK), lease(at(2, 70, 80), Acquire, 0, 0, Rejected)}},
	}
	var all []checkCase
	for _, c := range cases {
		all = append(all, checkCase{name: c.name, illegal: c.illegal, h: History{Leases: c.steps}})
	}
	runCases(t, all)
}
