// Package bucketowner keeps an object store with one metadata store. With another one's records, a sweep would find that nothing
// refers to its objects, and delete them all (docs/internals/decisions/0035).
//
// Vocabulary: the table is the metadata store and the bucket the object store, wherever they are; they are paired when a record
// in the table and a marker in the bucket have the same id.
//
// Invariants:
//   - A bucket has one marker, and the first table to put it wins.
//   - A table that has no bucket yet gets one without messages, or one where some of its own lie. Only messages from before the
//     claim count: functions write to a wrong bucket, too, until somebody notices.
//   - Each step of Claim follows from what is in the stores, so that any process continues where another one stopped.
//
// Non-goals: keeping two tables with the same id apart, as a table and its restored copy have.
package bucketowner

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// recordName is the name of the progress record. After is the id; Again is when the claim began, and 0 once it is done.
	recordName = "bucket"
	// began is how long before the first claim a deployment may have started to write: its functions do not wait for that.
	began = 15 * time.Minute
	// maxSteps bounds the steps of a claim: three, and some that another process was faster with.
	maxSteps = 10
	// maxLookups bounds the objects that are looked for, and maxSegments the segments whose refs are read for that.
	maxLookups  = 100
	maxSegments = 1000
)

// Stores is a table and a bucket that are used together.
type Stores struct {
	Meta  meta.Store
	Blob  blob.Store
	Clock queue.Clock
	// Table and Bucket are the names that errors have.
	Table, Bucket string
}

// state is what the stores say.
type state struct {
	record  record.Progress
	version meta.Version // 0 if there is no record
	// marker is the id in the bucket, or empty. After a space the object also has the name of the table then: by is the table that put it, at a time.
	marker, by string
	put        queue.Millis
}

func (s *state) paired() bool {
	return s.marker != "" && s.marker == s.record.After && s.record.Again == 0
}

// Check finds out whether the bucket is the table's, or can become it, and changes nothing. It costs two reads if they are paired.
//
// Errors: Conflict if the bucket is, or may be, another table's; those of the stores.
func (p *Stores) Check(ctx context.Context) error {
	s, err := p.look(ctx)
	if err != nil {
		return err
	}
	return p.judge(ctx, s)
}

// Claim is Check, and pairs the two if they are not. It must succeed before anything is deleted.
func (p *Stores) Claim(ctx context.Context) error {
	ids := queue.NewIDs(nil)
	var last error
	for range maxSteps {
		s, err := p.look(ctx)
		if err != nil || s.paired() {
			return err
		}
		if last = p.step(ctx, s, ids); last != nil && !lost(last) {
			return last
		}
	}
	return last
}

// lost reports whether another process may have taken the same step, or this one without knowing it.
func lost(err error) bool {
	_, refused := meta.AsConditionFailed(err)
	return refused || queue.Is(err, queue.KindExists) || queue.Is(err, queue.KindOutcomeUnknown)
}

// step does what comes next. The record is first, with the time: what the deployment writes from then on proves nothing. And the id
// is in the table before it is in the bucket, or a crash between the two would leave a marker that no table knows.
func (p *Stores) step(ctx context.Context, s *state, ids *queue.IDs) error {
	next, cond := record.Progress{Name: recordName, After: s.marker}, meta.At(s.version)
	if s.version == 0 {
		next.After, next.Again, cond = ids.ID(), p.Clock.Millis(), meta.Absent()
	} else if err := p.judge(ctx, s); err != nil {
		return err
	} else if s.marker == "" {
		text := s.record.After + " " + p.Table
		_, err := p.Blob.Put(ctx, blob.OwnerMarkerKey, strings.NewReader(text), blob.Expected{Size: int64(len(text))})
		return err
	}
	_, err := p.Meta.Apply(ctx, meta.Put{Record: &next, If: cond, Version: meta.NewVersion(ids)})
	return err
}

// look reads record and marker.
func (p *Stores) look(ctx context.Context) (*state, error) {
	s := &state{}
	record, version, err := meta.Fetch[*record.Progress](ctx, p.Meta, record.ProgressKey(recordName))
	if err == nil {
		s.record, s.version = *record, version
	} else if !queue.Is(err, queue.KindNotFound) {
		return nil, err
	}
	r, info, err := p.Blob.Open(ctx, blob.OwnerMarkerKey, blob.Span{})
	if queue.Is(err, queue.KindNotFound) {
		return s, nil
	} else if err != nil {
		return nil, err
	}
	text, err := io.ReadAll(r)
	s.marker, s.by, _ = strings.Cut(strings.TrimSpace(string(text)), " ")
	s.put = queue.MillisOf(info.Modified)
	return s, errors.Join(err, r.Close())
}

// judge says whether the two may be used together.
func (p *Stores) judge(ctx context.Context, s *state) error {
	switch {
	case s.marker != "" && s.marker == s.record.After:
		return nil
	case s.version != 0 && s.record.Again == 0:
		return p.refuse(s, "the messages of table "+p.Table+" are in another one: use that")
	}
	before := p.Clock.Millis()
	if s.version != 0 {
		before = s.record.Again
	}
	if before = before.Add(-began); s.marker != "" {
		before = min(before, s.put)
	}
	ours, free, err := p.known(ctx, before)
	if err == nil && !ours && (s.marker != "" || !free) {
		err = p.refuse(s, "it has messages of another table than "+p.Table+": use that table, or an empty bucket")
	}
	return err
}

func (p *Stores) refuse(s *state, message string) error {
	if s.by != "" {
		message += "; it was first used with table " + s.by
	}
	if s.version != 0 {
		message += fmt.Sprintf(" (the id of %s is %s)", p.Table, s.record.After)
	}
	return &queue.Error{Op: "use bucket", Subject: p.Bucket, Kind: queue.KindConflict, Message: message}
}

// known looks at the objects from before a time. It reports whether the table knows one, and whether there are none.
func (p *Stores) known(ctx context.Context, before queue.Millis) (ours, free bool, err error) {
	free = true
	for _, prefix := range []string{blob.PrefixUploads, blob.PrefixFiles, blob.PrefixBatches, blob.PrefixSegments} {
		key, err := p.first(ctx, prefix, before)
		if err != nil {
			return false, false, err
		}
		if free = free && key == ""; key == "" || prefix != blob.PrefixUploads && prefix != blob.PrefixFiles {
			continue
		}
		topic, _, _ := strings.Cut(key[len(prefix):], "/")
		if _, err = p.Meta.Get(ctx, record.TopicKey(queue.TopicID(topic))); !queue.Is(err, queue.KindNotFound) {
			return err == nil, false, err
		}
	}
	if free {
		return false, true, nil
	}
	looked := 0
	for key, err := range p.objects(ctx) {
		var info blob.Info
		if err == nil {
			info, err = p.Blob.Head(ctx, key)
		}
		if err == nil && queue.MillisOf(info.Modified) < before {
			return true, false, nil
		}
		if err != nil && !queue.Is(err, queue.KindNotFound) {
			return false, false, err
		}
		if looked++; looked == maxLookups {
			break
		}
	}
	return false, false, nil
}

// first is the first object with a prefix that is from before a time; empty if there is none.
func (p *Stores) first(ctx context.Context, prefix string, before queue.Millis) (string, error) {
	for after := ""; ; {
		page, err := p.Blob.List(ctx, prefix, after, queue.MaxPageSize)
		if err != nil {
			return "", err
		}
		for _, o := range page.Objects {
			if o.Key != blob.OwnerMarkerKey && queue.MillisOf(o.Modified) < before {
				return o.Key, nil
			}
		}
		if after = page.Next(); !page.More {
			return "", nil
		}
	}
}

// objects gives keys of objects that the table refers to: the oldest one of each segment's head and first page, and those that are
// about to be deleted.
func (p *Stores) objects(ctx context.Context) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		segments := 0
		for name, err := range meta.Records[*record.Name](ctx, p.Meta, meta.Range{PK: record.NamespacePK}) {
			if err != nil {
				yield("", err)
				return
			}
			of := record.SegmentsOf(name.Topic)
			for seg, err := range meta.Records[*record.Segment](ctx, p.Meta, of) {
				var page meta.Page
				if err == nil {
					page, err = p.Meta.Query(ctx, meta.Range{PK: record.HeadPK(seg.ID), Limit: 2})
				}
				if err != nil {
					yield("", err)
					return
				}
				for _, item := range page.Items {
					if key := oldest(item.Record); key != "" && !yield(key, nil) {
						return
					}
				}
				if segments++; segments == maxSegments {
					return
				}
			}
		}
		for g, err := range meta.Records[*record.Garbage](ctx, p.Meta, meta.Range{PK: record.WorkPK(0)}) {
			if err != nil {
				yield("", err)
				return
			}
			for i := range g.Runs {
				if r := &g.Runs[i]; !r.Inline && !yield(r.Object, nil) {
					return
				}
			}
		}
	}
}

// oldest is the object of the first ref that has one; empty if none has.
func oldest(r meta.Record) string {
	var refs []record.Ref
	switch r := r.(type) {
	case *record.Head:
		refs = r.Tail
	case *record.RefPage:
		refs = r.Refs
	}
	for i := range refs {
		if ref := &refs[i]; !ref.Inline && !ref.Dropped() {
			return ref.Object
		}
	}
	return ""
}
