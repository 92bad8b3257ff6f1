package sim

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/history"
)

const (
	// cacheTime is how late a process may follow a change of a name.
	cacheTime = 2 * time.Second
	// streamAge is the retention of the topics that get one; streamSub is every topic's only subscription.
	streamAge = 5 * time.Minute
	streamSub = "s"
)

// streams is the workload of Options.Streams, with its model (streams_model.go). Only the scheduler uses it.
type streams struct {
	*workload
	clock *history.Recorder
	seen  history.History
	// byLabel are all calls; lastName is what the latest was about, and again repeats the latest rename or fork.
	byLabel  map[string]*streamCall
	lastName string
	again    func() bool
	// unsure are guarded produce calls to be tried again, held deliveries to be acknowledged.
	unsure []*writing
	held   []heldRun

	all     []*stream
	byID    map[queue.TopicID]*stream
	written map[string]*writing
	// leads is where each name leads, and moved since when.
	leads map[string]*stream
	moved map[string]time.Duration
	// bySub and byClaim find the topic of a delivery, whose segment may be in several.
	bySub   map[queue.SubscriptionID]*stream
	byClaim map[queue.ClaimID]*stream
}

// streamCall is an op of the workload.
type streamCall struct {
	history.Span
	op         *op
	kind, name string
	// about is where the name led when it began.
	about *stream
	// changed is the topic that it has changed in the stores, at the time landed and under that epoch of the fence.
	changed *stream
	landed  time.Duration
	epoch   uint64
	// at is the position of a truncation or fork.
	at topics.Start
	// effect records the change, for a call that had no answer.
	effect func()
}

// streamAction is an action, and the themes in whose runs it is frequent.
type streamAction struct {
	name   string
	weight int
	themes string
	begin  func(*streams) bool
}

// streamThemes take turns by seed. Each makes the calls of some races frequent. Their number is odd, as styles go by the seed, too.
func streamThemes() []string {
	return []string{"all", "rename", "link", "fork", "delete", "retain", "seal", "truncate", "fence", "sweep", "all"}
}

func streamActions() []streamAction {
	return []streamAction{
		{"produce", 12, "all rename link fork delete retain seal truncate fence", (*streams).write},
		{"produce-if", 5, "fence", (*streams).writeIf},
		{"records", 6, "truncate", (*streams).readSome},
		{"claim", 8, "truncate seal", (*streams).claimSome},
		{"ack", 8, "truncate", (*streams).ackSome},
		{"create-topic", 2, "link delete seal", func(s *streams) bool { return s.create(s.freeName()) }},
		{"delete-topic", 2, "delete", func(s *streams) bool { return s.remove(s.name()) }},
		{"rename", 6, "rename sweep", (*streams).renameSome},
		{"link", 5, "link sweep", (*streams).link},
		{"unlink", 3, "rename sweep", (*streams).unlink},
		{"fork", 3, "fork delete retain", (*streams).forkSome},
		{"repeat", 2, "rename fork", func(s *streams) bool { return s.again != nil && s.again() }},
		{"truncate", 2, "truncate", (*streams).truncate},
		{"seal", 1, "seal", (*streams).seal},
		{"fence", 3, "fence", (*streams).fence},
		{"retain", 1, "retain", (*streams).limit},
		{"split", 4, "fork fence", func(s *streams) bool { return s.one().split() }},
		{"merge", 3, "fork fence", func(s *streams) bool { return s.one().merge() }},
		{"lead", 2, "fork", (*streams).lead},
		{"promote", 2, "seal", (*streams).promote},
		{"compact", 2, "retain delete", (*streams).compact},
		{"orphans", 2, "sweep", (*streams).orphans},
	}
}

func newStreams(w *world) *streams {
	s := &streams{
		workload: &workload{w: w}, clock: history.New(func() time.Duration { return time.Since(w.began) }),
		byLabel: make(map[string]*streamCall), byID: make(map[queue.TopicID]*stream), written: make(map[string]*writing),
		leads: make(map[string]*stream), moved: make(map[string]time.Duration),
		bySub: make(map[queue.SubscriptionID]*stream), byClaim: make(map[queue.ClaimID]*stream),
	}
	for _, name := range strings.Split("abcdef", "") {
		s.topics = append(s.topics, &topicSpec{name: name})
	}
	w.say("streams, theme %s", s.theme())
	for _, a := range streamActions() {
		switch {
		case w.off(a.name):
			continue
		case slices.Contains(strings.Fields(a.themes), s.theme()):
			a.weight *= 4
		case a.name == "produce":
		case s.theme() == "sweep": // with a second topic the sweep lists the names twice, and has to miss a rename in both
			continue
		case s.theme() != "all" && w.rng.IntN(2) == 0:
			continue
		}
		s.actions = append(s.actions, action{begin: func(*workload) bool { return a.begin(s) }})
		s.weights = append(s.weights, a.weight)
	}
	return s
}

func (s *streams) theme() string {
	all := streamThemes()
	return all[s.w.opts.Seed%uint64(len(all))]
}

// next begins an op by chance, and counts the races that it enters.
func (s *streams) next() {
	before := s.w.opCount
	switch open := slices.ContainsFunc(s.all, func(t *stream) bool { return t.State == record.TopicOpen }); {
	case len(s.all) == 0:
		s.create(s.topics[0].name)
	case open || s.w.rng.IntN(4) > 0:
		s.draw()
	case s.w.rng.IntN(4) > 0:
		s.create(s.freeName())
	default:
		s.remove(s.name())
	}
	if s.w.opCount > before {
		s.meet(s.callOf(s.w.ops[len(s.w.ops)-1]))
	}
}

// callOf finds the call of an op, whose text begins with its kind and its name.
func (s *streams) callOf(o *op) *streamCall {
	if s.byLabel[o.label] == nil {
		words := append(strings.Fields(o.what), "")
		span := history.Span{Client: o.inst.number, Call: s.clock.Now()}
		s.byLabel[o.label] = &streamCall{Span: span, op: o, kind: words[0], name: words[1], about: s.leads[words[1]]}
	}
	return s.byLabel[o.label]
}

// races are the pairs that are counted when they overlap on one topic. Promotion and retention count when they write.
func races() []string {
	return []string{
		"rename against produce", "rename against rename", "rename against orphans", "re-point against produce",
		"fork against split", "delete-topic against fork", "fork against retention", "seal against promotion", "seal against produce",
		"truncate against claim", "truncate against ack", "fence against produce", "fence against split",
		"produce-if against produce", "produce-if against split",
	}
}

func (s *streams) meet(c *streamCall) {
	for _, o := range s.w.ops {
		other := s.callOf(o)
		if other == c || (c.about == nil || c.about != other.about) && c.kind != "orphans" && other.kind != "orphans" {
			continue
		}
		for _, race := range races() {
			if race == c.kind+" against "+other.kind || race == other.kind+" against "+c.kind {
				s.w.count(race)
			}
		}
	}
}

// start begins a call. then gets its error, unless its process was killed.
func (s *streams) start(what string, do func(context.Context, *system.System) error, then func(*streamCall, error)) *streamCall {
	s.call(what, do, func(o *op) {
		c := s.callOf(o)
		if c.Return = s.clock.Now(); !o.killed {
			then(c, o.err)
		}
	})
	return s.callOf(s.w.ops[len(s.w.ops)-1])
}

// name mostly draws one that leads somewhere, and often the last one again.
func (s *streams) name() string {
	if s.leads[s.lastName] == nil || s.w.rng.IntN(2) == 0 {
		s.lastName = s.prefer(func(name string) bool { return s.leads[name] != nil })
	}
	return s.lastName
}

// one is a workload that knows a single name.
func (s *streams) one() *workload { return &workload{w: s.w, topics: []*topicSpec{{name: s.name()}}} }

func (s *streams) freeName() string {
	return s.prefer(func(name string) bool { return s.entry(name).Name == "" })
}

func (s *streams) prefer(fits func(name string) bool) string {
	for {
		if name := pick(s.workload, s.topics).name; fits(name) || s.w.rng.IntN(16) == 0 {
			return name
		}
	}
}

// certain is the topic that a call must have gone to; nil if its name has moved too recently to tell.
func (s *streams) certain(c *streamCall) *stream {
	if s.moved[c.name] >= c.Call-cacheTime-time.Millisecond {
		return nil
	}
	return s.leads[c.name]
}

func (s *streams) named(c *streamCall, kind history.NamingKind, name string, id queue.TopicID) *history.Naming {
	n := &history.Naming{Span: c.Span, Kind: kind, Name: name, Topic: id}
	s.seen.Namings = append(s.seen.Namings, n)
	return n
}

func (s *streams) note(span history.Span, kind history.StreamKind, id queue.TopicID, op history.Stream) {
	op.Span, op.Kind, op.Topic = span, kind, id
	s.seen.Streams = append(s.seen.Streams, &op)
}

// complete adds the calls without an answer to the history. The stores tell whether and by when they took effect: hundreds of
// open operations would make the search endless, and would excuse more.
func (s *streams) complete() {
	for _, label := range sortedKeys(s.byLabel) {
		c := s.byLabel[label]
		if c.changed == nil || c.op.ok() {
			continue
		}
		deleted := queue.CodeOf(c.op.err) == queue.CodeTopicNotFound && !c.changed.live() // before the call had ended
		if !c.op.killed && !deleted && history.AnswerOf(c.op.err) != history.Unknown {
			s.w.find("refused", "%s (%s) took effect, and was answered %v", label, c.op.what, c.op.err)
		}
		if c.Return = c.landed; c.effect != nil {
			c.effect()
		}
	}
	s.w.result.Recorded = &s.seen
}

// Judge has porcupine check the history of a run of Options.Streams, and makes a violation its Finding. It must be called outside
// of the bubble, in which no time limit would pass.
func (r *Result) Judge() *Result {
	if r.Finding != nil || r.Recorded == nil || len(r.Recorded.Namings) == 0 {
		return r
	}
	switch rep, err := history.Check(r.Recorded, history.Options{Stale: cacheTime}); {
	case err != nil:
		r.Finding = &Finding{Step: r.steps, Rule: "history", Text: err.Error()}
	case len(rep.Violations) > 0:
		r.Finding = &Finding{Step: r.steps, Rule: "history of a " + rep.Violations[0].Model, Text: rep.Violations[0].String()}
	}
	return r
}
