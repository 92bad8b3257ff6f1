package server

import (
	"maps"
	"sync"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxFlows is how many topics and subscriptions are counted before a scrape has said which of them it shows.
const maxFlows = 10_000

// flowID is a topic or one of its subscriptions. It outlasts a rename and a seek, but not a deletion.
type flowID struct {
	topic   queue.TopicID
	sub     string
	created queue.Millis
}

func flowOf(sub *record.Subscription) flowID { return flowID{sub.Topic, sub.Name, sub.Created} }

// flow counts messages.
type flow struct{ produced, acknowledged, dead int }

// traffic counts the messages that go through this process. Labels are put on at a scrape, so counting allocates nothing.
type traffic struct {
	mu    sync.Mutex // guards flows
	flows map[flowID]flow
}

func newTraffic() *traffic { return &traffic{flows: make(map[flowID]flow)} }

func (t *traffic) produced(topic queue.TopicID, messages int) {
	t.add(flowID{topic: topic}, flow{produced: messages})
}

func (t *traffic) finished(sub *record.Subscription, acknowledged, dead int) {
	t.add(flowOf(sub), flow{acknowledged: acknowledged, dead: dead})
}

func (t *traffic) add(id flowID, more flow) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if f, ok := t.flows[id]; ok || len(t.flows) < maxFlows {
		t.flows[id] = flow{f.produced + more.produced, f.acknowledged + more.acknowledged, f.dead + more.dead}
	}
}

// of gives the counts of those that are shown, and makes sure that they go on. If there is no room it forgets all others.
func (t *traffic) of(shown []flowID) map[flowID]flow {
	out := make(map[flowID]flow, len(shown))
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, id := range shown {
		out[id] = t.flows[id]
	}
	if len(t.flows) >= maxFlows {
		clear(t.flows)
	}
	maps.Copy(t.flows, out)
	return out
}
