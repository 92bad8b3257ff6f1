package history

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// at returns a span with times in milliseconds. A return time of -1 means Open.
func at(client int, call, ret int) Span {
	s := Span{Client: client, Call: ms(call), Return: ms(ret)}
	if ret < 0 {
		s.Return = Open
	}
	return s
}

func ms(n int) time.Duration { return time.Duration(n) * time.Millisecond }

func id(off int) queue.MessageID {
	return queue.MessageID{Segment: "seg", Offset: queue.Offset(off)}
}

// checkCase is a history with its expected verdict.
type checkCase struct {
	name    string
	h       History
	o       Options
	illegal bool
}

func runCases(t *testing.T, cases []checkCase) {
	t.Helper()
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			rep, err := Check(&c.h, c.o)
			if err != nil {
				t.Fatal(err)
			}
			if rep.Slowest == 0 {
				t.Fatal("nothing was checked")
			}
			if got := len(rep.Violations) > 0; got != c.illegal {
				t.Errorf("rejected = %v, want %v: %v", got, c.illegal, rep.Violations)
			}
			for _, v := range rep.Violations {
				t.Log(v)
			}
		})
	}
}
