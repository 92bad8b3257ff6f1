package compat

import (
	"fmt"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// stackTraces stores a dead letter with a stack trace, and a dismissal in the history of the diagnosis.
func (s *scenario) stackTraces() {
	const topic, dead = " /v1/topics/crashed", " /v1/topics/crashed.dead"
	const sub, trace = topic + "/subscriptions/work", "main.work()\n\tmain.go:7"
	s.do("PUT"+dead, "")
	s.do("PUT"+topic, "")
	s.do("PUT"+sub, `{"max_deliveries":1,"dead_letter_topic":"crashed.dead"}`)
	s.do("POST"+topic+"/messages", `{"messages":[{"body":"crashes"}]}`)
	receipt := s.do("POST"+sub+"/claims", `{}`).Messages[0].Receipt
	s.do("POST"+sub+"/release", fmt.Sprintf(`{"receipts":[%q],"reason":"panic","stack_trace":%q}`, receipt, trace))

	var letters struct {
		Messages []struct{ Headers map[string]string }
	}
	s.mustDo(s.t, &letters, "GET"+dead+"/messages", "")
	if got := letters.Messages[0].Headers[queue.HeaderDeadStackTrace]; got != trace {
		s.t.Fatalf("the dead letter has the trace %q, want %q", got, trace)
	}
	s.do("POST"+sub+"/dismiss", `{"code":"dead_letters"}`)
	s.record(step{Do: "GET" + dead + "/messages"}, step{Do: "GET" + sub})
}
