package engine

import (
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const maxTopics = 5

type modelOperation struct {
	name   string
	weight int
	do     func()
}

// operations lists the operations that a sequence is drawn from. One that is impossible in the current state does
// nothing.
func (r *modelRun) operations() []modelOperation {
	ops := []modelOperation{
		{"produce", 5, func() { r.produceTo(r.pickTopic()) }},
		{"consume", 5, r.consume},
		{"pass time", 4, func() { r.passHours(pick(r, "hours", 1, 3, 6, 24, 30, 80, 200)) }},
		{"subscribe", 3, r.subscribe},
		{"redrive", 3, r.redrive},
		{"change retention", 3, r.changeRetention},
		{"change filter", 2, r.changeFilter},
		{"split or merge", 2, r.splitOrMerge},
		{"fork", 3, r.fork},
		{"truncate", 2, r.truncate},
		{"rename", 2, r.rename},
		{"link", 1, r.link},
		{"unlink", 1, r.unlink},
		{"seek", 1, r.seek},
		{"purge", 1, r.purge},
		{"replay", 1, func() { r.replay(r.pickTopic()) }},
		{"create", 1, r.create},
		{"delete", 1, r.delete},
		{"restart", 1, r.restart},
	}
	if r.dir != "" {
		ops = append(ops, modelOperation{"back up", 1, r.takeBackup}, modelOperation{"restore", 1, r.restoreBackup})
	}
	return ops
}

func (r *modelRun) pickTopic() *modelTopic {
	t := pickIndex(r, "topic", r.sortedTopics())
	r.t.Logf("topic %d is %q, with %d messages", t.id, t.name, len(t.log))
	return t
}

// pickSubscription returns nils if no topic has one.
func (r *modelRun) pickSubscription() (*modelTopic, *modelSubscription) {
	subscribed := slices.DeleteFunc(r.sortedTopics(), func(t *modelTopic) bool { return len(t.subs) == 0 })
	if len(subscribed) == 0 {
		return nil, nil
	}
	t := pickIndex(r, "topic", subscribed)
	sub := pickIndex(r, "subscription", t.sortedSubs())
	r.t.Logf("topic %d is %q; subscription %q", t.id, t.name, sub.name)
	return t, sub
}

// pickOther returns a topic other than t, or nil.
func (r *modelRun) pickOther(t *modelTopic) *modelTopic {
	return pickIndex(r, "other topic", append(slices.DeleteFunc(r.sortedTopics(), func(o *modelTopic) bool { return o == t }), nil))
}

// allNames is a short list, so that names are reused.
func allNames() []string { return []string{"a", "b", "c", "d", "e", "f", "g"} }

// pickNewName returns a free name for another topic, or "" if no more topics may be created.
func (r *modelRun) pickNewName() string {
	free := slices.DeleteFunc(allNames(), r.isTaken)
	if len(free) == 0 || len(r.topics) == maxTopics {
		return ""
	}
	return pick(r, "new name", free...)
}

// pickAlias returns the topic's name or one of its links.
func (r *modelRun) pickAlias(t *modelTopic) string { return pick(r, "by name", r.namesOf(t)...) }

// position is a position in a topic, with the messages before it.
type position struct {
	start  topics.Start
	before []modelMessage
}

func earliest() position { return position{} }

func (r *modelRun) pickPosition(t *modelTopic) position {
	switch kind := pick(r, "position", "time", "latest", "time", "earliest"); {
	case kind == "earliest":
		return earliest()
	case kind == "latest" || len(t.log) == 0:
		return position{topics.Start{Kind: topics.StartLatest}, slices.Clone(t.log)}
	}
	// Counted from the end because rapid prefers small numbers, and an early position changes little.
	newestFirst := slices.Clone(t.log)
	slices.Reverse(newestFirst)
	at := pickIndex(r, "message from the end", newestFirst).visible
	return position{topics.Start{Kind: topics.StartTime, Time: queue.MillisOf(at)}, t.before(at)}
}

func (r *modelRun) create() {
	if name := r.pickNewName(); name != "" {
		r.createTopic(name)
	}
}

func (r *modelRun) createTopic(name string) *modelTopic {
	t := &modelTopic{id: topicID(r.next()), name: name, age: r.pickAge(), subs: make(map[string]*modelSubscription)}
	r.must(r.Topics.Create(r.t.Context(), name, topics.Config{Retention: topics.Retention{Age: t.age}}))
	r.topics[t.id] = t
	return t
}

// delete skips topics that dead letters refer to. Those would follow the topic's name, which the tests of
// streams cover.
func (r *modelRun) delete() {
	t := r.pickTopic()
	if len(r.topics) == 1 || r.isReferenced(t.id) {
		return
	}
	for _, link := range r.namesOf(t)[1:] {
		r.must(r.Topics.Unlink(r.t.Context(), link))
		delete(r.links, link)
	}
	r.must(r.Topics.Delete(r.t.Context(), t.name))
	delete(r.topics, t.id)
}

func (r *modelRun) fork() {
	if len(r.topics) == maxTopics {
		r.delete()
	}
	name := r.pickNewName()
	if name == "" {
		return
	}
	parent := r.pickTopic()
	at := r.pickPosition(parent)
	r.must(r.Topics.Fork(r.t.Context(), r.pickAlias(parent), name, at.start))
	fork := &modelTopic{id: topicID(r.next()), name: name, log: at.before, age: parent.age, consumed: parent.consumed, subs: make(map[string]*modelSubscription)}
	r.topics[fork.id] = fork
	r.replay(fork) // before retention can hide a wrong start or end
}

func (r *modelRun) truncate() {
	t := r.pickTopic()
	at := r.pickPosition(t)
	r.must(r.Topics.Truncate(r.t.Context(), t.name, at.start))
	t.log = t.log[len(at.before):]
}

func (r *modelRun) purge() {
	if t, sub := r.pickSubscription(); sub != nil && pick(r, "only the subscription", true, false) {
		r.must(r.Backlog.Purge(r.t.Context(), r.pickAlias(t), sub.name))
		sub.moveTo(t.log)
		return
	}
	t := r.pickTopic()
	r.must(r.Delay.Purge(r.t.Context(), t.name))
	t.log = nil
}

func (r *modelRun) rename() {
	t, to, leaveLink := r.pickTopic(), pick(r, "to", allNames()...), pick(r, "leave a link", false, true)
	_, err := r.Topics.Rename(r.t.Context(), t.name, to, leaveLink)
	if r.isTaken(to) {
		r.mustBeTaken(to, err)
		return
	}
	r.must(err)
	if leaveLink {
		r.links[t.name] = t.id
	}
	t.name, t.formerNames = to, append(t.formerNames, t.name)
}

func (r *modelRun) link() {
	t, name := r.pickTopic(), pick(r, "link", allNames()...)
	_, _, err := r.Topics.Link(r.t.Context(), name, r.pickAlias(t))
	if r.isTopic(name) {
		r.mustBeTaken(name, err)
		return
	}
	r.must(err)
	r.links[name] = t.id
}

func (r *modelRun) mustBeTaken(name string, err error) {
	if queue.CodeOf(err) != queue.CodeTopicExists {
		r.t.Fatalf("the name %q is taken, but the error is %v", name, err)
	}
}

func (r *modelRun) unlink() {
	if links := r.namesOf(r.pickTopic())[1:]; len(links) > 0 {
		r.must(r.Topics.Unlink(r.t.Context(), links[0]))
		delete(r.links, links[0])
	}
}

// halfHours returns a retention limit of n and a half hours (see run.step), or no limit for 0.
func halfHours(n int) time.Duration {
	if n == 0 {
		return 0
	}
	return time.Duration(n)*time.Hour + 30*time.Minute
}

func (r *modelRun) pickAge() time.Duration {
	return halfHours(pick(r, "age in hours", 24, 0, 168, 4, 720))
}

func (r *modelRun) changeRetention() {
	t := r.pickTopic()
	t.age, t.consumed = r.pickAge(), halfHours(pick(r, "hours after consumption", 0, 0, 0, 1))
	retention := &wire.Retention{Age: new(t.age.Seconds()), Consumed: new(t.consumed.Seconds())}
	r.must(r.Topics.Update(r.t.Context(), r.pickAlias(t), wire.TopicPatch{Retention: retention}))
}

// subscribe creates or replaces a subscription. Names repeat across topics, so that a redrive has to distinguish them.
func (r *modelRun) subscribe() {
	t := r.pickTopic()
	sub := &modelSubscription{
		name: pick(r, "name", "s1", "s2"), ordered: pick(r, "ordered", true, true, false), color: pick(r, "filter", "", "", "red", "blue"),
	}
	// Without order by key, the model cannot know in which order dead letters are appended.
	if dead := r.pickOther(t); dead != nil && sub.ordered {
		sub.deadLetters = dead.id
	}
	if t.subs[sub.name] != nil {
		r.must(r.Topics.DeleteSubscription(r.t.Context(), t.name, sub.name))
	}
	r.addSubscription(t, sub, r.pickPosition(t))
}

// changeFilter replaces a subscription by one with another filter. After an update, the model could not know which
// messages were already skipped.
func (r *modelRun) changeFilter() {
	if t, sub := r.pickSubscription(); sub != nil {
		r.must(r.Topics.DeleteSubscription(r.t.Context(), t.name, sub.name))
		sub.color = pick(r, "filter", "red", "blue", "")
		r.addSubscription(t, sub, r.pickPosition(t))
	}
}

func (r *modelRun) addSubscription(t *modelTopic, sub *modelSubscription, at position) {
	cfg := topics.SubscriptionConfig{VisibilityTimeout: visibilityTimeout}
	if sub.ordered {
		cfg.Ordering = record.OrderingKey
	}
	if sub.color != "" {
		filter, err := queue.ParseFilter([]string{"color=" + sub.color})
		r.must(err)
		cfg.Filter = filter
	}
	if dead := r.topics[sub.deadLetters]; dead != nil {
		cfg.DeadLetterTopic, cfg.MaxDeliveries = r.pickAlias(dead), queue.MaxDeliveries
	}
	r.must(r.Topics.CreateSubscription(r.t.Context(), r.pickAlias(t), sub.name, cfg, at.start))
	sub.moveTo(at.before)
	t.subs[sub.name] = sub
}

func (r *modelRun) seek() {
	if t, sub := r.pickSubscription(); sub != nil {
		at := r.pickPosition(t)
		r.must(r.Topics.Seek(r.t.Context(), r.pickAlias(t), sub.name, at.start))
		sub.moveTo(at.before)
	}
}

// redrive moves a subscription's unfinished messages back to where they failed, or to another topic.
func (r *modelRun) redrive() {
	from, sub := r.pickSubscription()
	if sub == nil {
		return
	}
	cfg := record.RedriveConfig{Subscription: sub.name}
	var to *modelTopic
	hasDeadLetters := slices.ContainsFunc(from.log, func(msg modelMessage) bool { return msg.originTopic != 0 })
	if !hasDeadLetters || slices.ContainsFunc(from.pending(sub, time.Now()), r.isAmbiguous) || pick(r, "to a topic", false, false, true) {
		to = r.pickOther(from)
		if to == nil {
			return
		}
		cfg.To = r.pickAlias(to)
	}
	now := tick()
	started, _, err := r.Redrive.Start(r.t.Context(), r.pickAlias(from), cfg)
	r.must(err)
	r.must(r.Redrive.Run(r.t.Context()))
	got, err := r.Redrive.Get(r.t.Context(), from.name, started.ID)
	r.must(err)

	var moved, skipped []modelMessage
	for _, msg := range from.pending(sub, now) {
		target, arrived := to, modelMessage{content: msg.content, serial: r.next(), visible: now, optional: msg.optional}
		if to == nil && r.acceptsRedrive(from, msg) {
			target, arrived.recipient = r.topics[msg.originTopic], msg.originSub
		}
		if target == nil || to != nil && !to.wants(msg.content) {
			skipped = append(skipped, msg)
			continue
		}
		moved, sub.done[msg.serial], target.log = append(moved, msg), true, append(target.log, arrived)
	}
	counts := func(n uint64, msgs []modelMessage) bool { return len(required(msgs)) <= int(n) && int(n) <= len(msgs) }
	if got.State != record.RedriveDone || !counts(got.Moved, moved) || !counts(got.Skipped, skipped) {
		r.t.Fatalf("the redrive is %s with %d moved and %d skipped (%s), want %d to %d and %d to %d", got.State, got.Moved, got.Skipped, got.Reason,
			len(required(moved)), len(moved), len(required(skipped)), len(skipped))
	}
}

func (r *modelRun) splitOrMerge() {
	ctx, t := r.t.Context(), r.pickTopic()
	m, err := r.Catalog.Reload(ctx, t.name)
	r.must(err)
	first := pickIndex(r, "segment", m.Open)
	switch i := slices.Index(m.Open, first); {
	case i+1 < len(m.Open) && pick(r, "merge", true, false):
		r.must(r.Scale.Merge(ctx, scale.MergeRequest{Topic: t.name, Segments: []queue.SegmentID{first.ID, m.Open[i+1].ID}}))
	case len(m.Open) < 4:
		r.must(r.Scale.Split(ctx, scale.SplitRequest{Topic: t.name, Segment: first.ID, Into: 2}))
	}
	m, err = r.Catalog.Reload(ctx, t.name)
	r.must(err)
	r.must(r.Catalog.Archive(ctx, m))
}

func (r *modelRun) restart() {
	r.stop()
	r.start()
}

func (r *modelRun) takeBackup() {
	r.backup()
	r.backupModel = r.clone()
}

// restoreBackup restores the latest backup, taking one first if there is none. The clock does not go back.
func (r *modelRun) restoreBackup() {
	if r.backupModel == nil {
		r.takeBackup()
	}
	r.restore()
	r.model = r.backupModel.clone()
}
