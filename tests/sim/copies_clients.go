package sim

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/repacktest"
)

// This file has what the processes of the copies workload do. They do the same on the original and on a copy.

// archivedTopic is exported, and never loses a message.
const archivedTopic = "archived"

func copiedTopics() []*topicSpec {
	return []*topicSpec{
		{name: archivedTopic, config: topics.Config{MinSegments: 1, Files: record.FilesParquet}},
		{name: "exported", config: topics.Config{MinSegments: 1, Files: record.FilesParquet}},
		{name: "retained", config: topics.Config{MinSegments: 2, Retention: topics.Retention{Age: 3 * time.Hour}}},
	}
}

func (c *copies) clientActions() []action {
	call := func(name string, weight int, list []*topicSpec, do func(context.Context, *instance, *topicSpec) error) action {
		return action{name: name, weight: weight, begin: func(*workload) bool {
			i, t := c.instance(), pick(c.workload, list)
			return c.callOn(i, name+" "+t.name, func(ctx context.Context, _ *system.System) error { return do(ctx, i, t) }, nil)
		}}
	}
	return []action{
		call("produce", 20, c.topics, sendLarge),
		call("upload", 8, c.topics, c.upload),
		call("abandon-upload", 2, c.topics, abandonUpload),
		call("claim", 10, c.topics, claimAndAck),
		call("create-topic", 4, c.topics[1:], createWithSubscription),
		call("purge", 4, c.topics[1:], purge),
		call("delete-topic", 1, c.topics[1:], func(ctx context.Context, i *instance, t *topicSpec) error { return i.system.Topics.Delete(ctx, t.name) }),
		{name: "compact", weight: 4, begin: func(*workload) bool { return c.compact() }},
		{name: "repair", weight: 1, begin: func(*workload) bool { return c.repair() }},
	}
}

// callOn starts an op. It may find that objects are missing only if another store has deleted some that its own store needs.
func (c *copies) callOn(i *instance, what string, do clientCall, then func(*op)) bool {
	var damage error
	began := c.moment()
	c.w.begin(i, fmt.Sprint(what, " on ", i.store), func(ctx context.Context) error {
		err := do(ctx, i.system)
		if queue.Is(err, queue.KindCorrupt) {
			damage = err
			return nil
		}
		return err
	}, func(o *op) {
		if damage != nil {
			o.err, o.summary = damage, abbreviate(damage.Error())
			if i.store.intactSince <= began {
				c.w.violation(ruleUnreadable, "%s (%s) fails with %v", o.label, o.description, damage)
			}
		}
		if then != nil {
			then(o)
		}
	})
	c.opStarts[opLabel(c.w.opCount)] = opStart{began, time.Now()}
	return true
}

// setUp creates the topics without faults. A new deployment has chosen its store by then.
func (c *copies) setUp() {
	c.withoutFaults(func() {
		i := c.instance()
		if !c.upgraded {
			c.maintain(i)
			c.w.runUntilIdle()
		}
		for _, t := range c.topics {
			c.await(c.callOn(i, "create-topic "+t.name, func(ctx context.Context, _ *system.System) error { return createWithSubscription(ctx, i, t) }, nil))
		}
		c.await(c.compactOn(i, true, nil))
	})
	if c.upgraded {
		c.upgrade()
	}
}

func createWithSubscription(ctx context.Context, i *instance, t *topicSpec) error {
	if _, _, err := i.system.Topics.Create(ctx, t.name, t.config); err != nil {
		return err
	}
	_, _, err := i.system.Topics.CreateSubscription(ctx, t.name, onlySub, topics.SubscriptionConfig{}, topics.Start{})
	return err
}

// sendLarge sends a batch that is too large for a payload record.
func sendLarge(ctx context.Context, i *instance, t *topicSpec) error {
	var messages []produce.Message
	for n := range 2 {
		key := fmt.Appendf(nil, "%s.%d", labelOf(ctx), n)
		body := make([]byte, 5000)
		_, _ = rand.NewChaCha8(sha256.Sum256(key)).Read(body) // so that it cannot be compressed
		messages = append(messages, produce.Message{Key: key, Body: body})
	}
	return firstError(i.system.Produce.Produce(ctx, produce.Request{Topic: t.name, Messages: messages}))
}

func firstError(res produce.Result, err error) error {
	for i := range res.Runs {
		err = cmp.Or(err, res.Runs[i].Err)
	}
	return err
}

func (c *copies) upload(ctx context.Context, i *instance, t *topicSpec) error {
	body := []byte(labelOf(ctx))
	want := blob.Expected{Size: int64(len(body))}
	places, err := i.system.Produce.Uploads(ctx, t.name, []blob.Expected{want})
	if err != nil {
		return err
	}
	if _, err := (&blobNet{c.w.net, i}).Put(ctx, places[0].Object, bytes.NewReader(body), want); err != nil {
		return err
	}
	return firstError(i.system.Produce.References(ctx, produce.ReferencesRequest{Topic: t.name, References: []produce.Reference{{Object: places[0].Object}}}))
}

func abandonUpload(ctx context.Context, i *instance, t *topicSpec) error {
	_, err := i.system.Produce.Uploader(t.name).StartMultipart(ctx, 100<<20, "")
	return err
}

func purge(ctx context.Context, i *instance, t *topicSpec) error {
	_, _, err := i.system.Delay.Purge(ctx, t.name)
	return err
}

func claimAndAck(ctx context.Context, i *instance, t *topicSpec) error {
	got, err := i.system.Consume.Claim(ctx, consume.ClaimRequest{Topic: t.name, Subscription: onlySub, MaxMessages: 4})
	if err == nil && len(got.Deliveries) > 0 {
		_, err = i.system.Consume.Ack(ctx, t.name, onlySub, receiptsOf(got.Deliveries))
	}
	return err
}

func (c *copies) compact() bool { return c.compactOn(c.instance(), c.w.rng.IntN(2) == 0, nil) }

// compactOn runs the compactor and its sweeps. With visit, it first rolls all heads, and does what the leader does for changed topics.
func (c *copies) compactOn(i *instance, visit bool, then func(*op)) bool {
	var segments []*record.Segment
	for _, item := range i.store.rawMeta.All() {
		if seg, ok := item.Record.(*record.Segment); ok && visit {
			segments = append(segments, seg)
		}
		for ref := range record.RefsIn(item.Record) {
			if strings.HasPrefix(ref.Object, blob.PrefixBatches) && ref.Count == ref.Total {
				i.store.batches[ref.Object] = true
			}
		}
	}
	var report compact.Report
	before := i.store.status()
	return c.callOn(i, "compact", func(ctx context.Context, s *system.System) (err error) {
		for _, seg := range segments {
			rollNow(ctx, i, seg.ID)
			work := &record.Work{Due: i.now().Add(-tolerance), Segment: seg.ID, Topic: seg.Topic}
			if _, err := (&metaNet{c.w.net, i}).Apply(ctx, meta.Put{Record: work, Version: 1}); err != nil {
				return err
			}
		}
		if visit {
			err = repacktest.RepackAll(ctx, s.Topics, s.Compact)
		}
		var runErr, sweepErr error
		report, runErr = s.Compact.Run(ctx)
		_, sweepErr = s.Compact.Sweep(ctx)
		return errors.Join(err, runErr, sweepErr)
	}, func(o *op) {
		if o.ok() {
			o.summary = fmt.Sprintf("%+v", report)
		}
		if before.State == bucketowner.StateClosed && report.Pages > 0 {
			c.w.count("merges with a closed gate")
		}
		if then != nil {
			then(o)
		}
	})
}

// repair runs `fsck --repair`.
func (c *copies) repair() bool {
	i := c.instance()
	leftovers, before := &leftoverSink{}, i.store.status()
	return c.callOn(i, "repair", func(ctx context.Context, s *system.System) error {
		_, err := s.Check(ctx, scanNet{c.w.net, i}, nil, fsck.Options{Repair: true}, leftovers)
		return err
	}, func(*op) {
		if leftovers.found && before.State == bucketowner.StateClosed {
			c.w.count("repairs that find leftovers with a closed gate")
		}
	})
}

// leftoverSink notes whether fsck has found unreferenced data.
type leftoverSink struct{ found bool }

// Found implements fsck.Sink.
func (s *leftoverSink) Found(f *fsck.Finding) error {
	s.found = s.found || f.Kind == fsck.Unreferenced
	return nil
}

// Progress implements fsck.Sink.
func (*leftoverSink) Progress(*fsck.Summary) error { return nil }

// scanNet is the connection through which fsck scans a metadata store.
type scanNet metaNet

// Scan implements meta.Scanner.
func (n scanNet) Scan(ctx context.Context, after meta.Key, limit int) ([]meta.Scanned, bool, error) {
	type page struct {
		found []meta.Scanned
		more  bool
	}
	p, err := send(ctx, n.net, &request{inst: n.inst, name: "scan", key: after.String()}, func(bool) (p page, err error) {
		p.found, p.more, err = n.net.world.rawMeta.Scan(context.Background(), after, limit)
		return p, err
	})
	return p.found, p.more, err
}

// checkWorkGoesOn checks that every store can send, deliver and compact, whatever its gate, and has no overdue work afterwards.
func (c *copies) checkWorkGoesOn() {
	w, t := c.w, &topicSpec{name: "last", config: topics.Config{MinSegments: 1}}
	for _, s := range c.stores {
		i := s.processes()[0]
		c.await(c.callOn(i, "use-topic", func(ctx context.Context, _ *system.System) error {
			return cmp.Or(createWithSubscription(ctx, i, t), sendLarge(ctx, i, t), c.upload(ctx, i, t), claimAndAck(ctx, i, t))
		}, nil))
		c.compactOn(i, false, nil)
		w.runUntilIdle()
		time.Sleep(3 * time.Minute) // until this process may take over the leases of those that have died
		began := w.clients.now()
		c.compactOn(i, false, func(o *op) {
			if errors.Is(o.err, bucketowner.ErrGateClosed) || o.err != nil && s.isIntact() {
				w.violation(ruleWorkStopped, "%s (%s) fails with %v", o.label, o.description, o.err)
			}
			overdue := meta.Range{PK: record.WorkPK(0), To: record.WorkSK(began.Add(-time.Minute), ""), Limit: 1}
			if page, _ := s.rawMeta.Query(w.background(), overdue); o.err == nil && len(page.Items) > 0 {
				w.violation(ruleWorkStopped, "%s leaves overdue work: %+v", o.label, page.Items[0].Record)
			}
		})
		w.runUntilIdle()
	}
}

// collectPostponed checks that the last store deletes the batches that it has dropped. It needs no sweep to find them, however long
// its gate was closed.
func (c *copies) collectPostponed() {
	w, s := c.w, c.chosen
	for range 4 {
		time.Sleep(queue.GracePeriod + time.Minute)
		c.await(c.callOn(w.instances[0], "collect", func(ctx context.Context, sys *system.System) error {
			_, err := sys.Compact.Run(ctx)
			return err
		}, nil))
	}
	if slices.ContainsFunc(s.rawMeta.All(), func(item meta.Item) bool { return item.Record.Kind() == meta.KindGarbage }) {
		return // retention has just dropped more
	}
	needed := s.neededObjects()
	for _, key := range w.objectKeys() {
		if s.batches[key] && !slices.Contains(needed, key) {
			w.violation(ruleForgotten, "%s is never deleted", key)
		}
	}
}

// collectAll runs the compactor of the last store while all grace periods pass, and checks that nothing is lost or left over.
// Exempt is what the compactor leaves to a repair: the files of other stores, and merged objects unless a takeover is recent.
func (c *copies) collectAll() {
	w := c.w
	for _, pause := range []time.Duration{0, compact.FullSweepInterval, w.instances[0].system.Compact.OrphanDelay()} {
		time.Sleep(pause)
		c.compactForHours()
	}
	needed := c.chosen.neededObjects()
	c.audit(func(key string) bool {
		isMerged := strings.HasPrefix(key, blob.PrefixSegments)
		return (strings.HasPrefix(key, blob.PrefixFiles) || isMerged && !c.tookOverLast) && !slices.Contains(needed, key)
	})
}

// collectForeign checks that a repair removes all that is left of the other stores.
func (c *copies) collectForeign() {
	c.await(c.repair())
	c.compactForHours()
	c.audit(func(string) bool { return false })
}

func (c *copies) compactForHours() {
	for range 4 {
		time.Sleep(queue.GracePeriod + time.Minute)
		if c.w.result.Finding == nil {
			c.await(c.compactOn(c.w.instances[0], false, nil))
		}
	}
}

func (c *copies) audit(exempt func(key string) bool) {
	records := slices.DeleteFunc(c.w.rawMeta.All(), func(item meta.Item) bool {
		if work, ok := item.Record.(*record.Work); ok { // the next export may have become due by another clock than the compactor's
			return c.w.clients.now().Sub(work.Due) <= tolerance
		}
		key := objectOfUsage(item.Record)
		return c.deletedByOthers[key] && !c.bucket.has(key)
	})
	c.w.auditStores(records, slices.DeleteFunc(c.w.objectKeys(), func(key string) bool { return blob.IsOwnerKey(key) || exempt(key) }))
}

// checkFiles checks that every message of the archived topic has been exported.
func (c *copies) checkFiles() {
	w, topic := c.w, c.topicID(archivedTopic)
	if c.chosen.filesIncomplete {
		return
	}
	w.count("archives checked")
	for seg, err := range meta.Records[*record.Segment](w.background(), w.rawMeta, record.SegmentsOf(topic)) {
		if err != nil {
			w.violation("errors", "list the segments of %s: %v", topic, err)
			return
		}
		head, _, err := meta.Fetch[*record.Head](w.background(), w.rawMeta, record.HeadKey(seg.ID))
		if err != nil {
			w.violation("errors", "read the head of %s: %v", seg.ID, err)
			return
		}
		exported := make(map[queue.Offset]bool)
		for _, key := range w.objectKeys() {
			var first, last queue.Offset
			if _, err := fmt.Sscanf(path.Base(key), string(seg.ID)+"-%d-%d.parquet", &first, &last); err != nil {
				continue
			}
			for off := first; off <= last; off++ {
				exported[off] = true
			}
		}
		for off := range head.Next {
			if !exported[off] {
				w.violation(ruleFileMissing, "%s-%d is in no file", seg.ID, off)
				return
			}
		}
	}
}
