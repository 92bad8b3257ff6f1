package consume_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/engine/consume"
)

// TestReserve: a claim asks for memory once, for all bodies of its answer. If there is none, its messages are claimable at
// once, and the delivery did not count.
func TestReserve(t *testing.T) {
	e := newEnv(t, options{})
	m := e.topic("a", 2, nil)
	const size = 2 << 20 // more than is cached or read as a whole
	for _, seg := range m.Open {
		e.add(seg, true, rec{body: strings.Repeat("x", size)})
	}
	full := errors.New("full")
	var asked []int64
	none := func(_ context.Context, n int64) error {
		asked = append(asked, n)
		return full
	}
	req := consume.ClaimRequest{Topic: "a", Subscription: "sub"}
	if _, err := e.svc.Claim(consume.WithReserve(t.Context(), none), req); !errors.Is(err, full) {
		t.Errorf("claim without memory: %v", err)
	}
	if _, err := e.svc.Peek(consume.WithReserve(t.Context(), none), consume.PeekRequest{Topic: "a"}); !errors.Is(err, full) {
		t.Errorf("peek without memory: %v", err)
	}
	if len(asked) != 2 || asked[0] != 2*size || asked[1] != size {
		t.Errorf("asked for %d", asked)
	}
	got := e.claim("a", 10)
	if len(got) != 2 || got[0].attempt != 1 || got[1].attempt != 1 || len(got[0].body) != size {
		t.Errorf("%d messages after a claim without memory, the first at attempt %d", len(got), got[0].attempt)
	}
}
