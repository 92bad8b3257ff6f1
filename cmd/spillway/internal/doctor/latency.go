package doctor

import (
	"fmt"

	"github.com/spillway-mq/spillway/internal/lib/amount"
	"github.com/spillway-mq/spillway/internal/lib/manual"
)

// checkLatency says what workers on a quiet subscription pay, in latency or in money, and recommends a trigger. Its status
// is always OK, because only the user knows which latency is needed. It reads the function's environment, because a stack
// that embeds the construct does not publish its settings.
func checkLatency(f *Facts) []Finding {
	consume, found := f.Functions[Consume]
	if !found || consume.Failure != nil { // checkFunctions reports that
		return nil
	}
	workers := "workers wait in long polls, which Lambda bills even while no message arrives"
	if pause := consume.Value.PollPause; pause > 0 {
		quiet := "a few seconds"
		if after := consume.Value.PollPauseAfter; after > 0 {
			quiet = amount.Text(after)
		}
		workers = fmt.Sprintf("after %s without messages, a worker takes up to %s to notice the next one", quiet, amount.Text(pause))
	}
	c := check{"stack.latency", f.Stack.Value.Name}
	return []Finding{c.ok("%s. If a quiet subscription needs low latency, use a trigger, which starts at once and costs nothing while idle: %s",
		workers, manual.Link("docs/guides/triggers.md"))}
}
