package fsck

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Compactor removes what nothing refers to. *compact.Service is one.
type Compactor interface {
	// CollectAll does what is due, and looks for leftovers among everything.
	CollectAll(ctx context.Context) error
}

// Deps are what a check needs. All but Compactor and File are required.
type Deps struct {
	Meta    meta.Store
	Scanner meta.Scanner
	Blob    blob.Store
	IDs     *queue.IDs
	Clock   queue.Clock
	// Compactor is for Options.Repair.
	Compactor Compactor
	// File is the file of an object in local storage.
	File func(key string) string
	// Payloads says whether the store deletes payload records by itself.
	Payloads record.PayloadExpiry
}

// Options say how to check.
type Options struct {
	// Data has every body read and compared with its checksum.
	Data bool `json:"data,omitempty"`
	// Repair has repaired what can be without losing a message.
	Repair bool `json:"repair,omitempty"`
	// ReadUnits bounds what a second's reads of records may cost, in units of 4 KiB; 0 is no bound.
	ReadUnits int `json:"read_units,omitempty"`
}

// Summary counts what a check has seen, so far or in all.
type Summary struct {
	Records  uint64 `json:"records"`
	Objects  uint64 `json:"objects"`
	Bytes    uint64 `json:"bytes"`
	Topics   uint64 `json:"topics"`
	Segments uint64 `json:"segments"`
	Messages uint64 `json:"messages"`
	// SecondPass: something looked wrong, and everything is looked at a second time.
	SecondPass bool `json:"again,omitempty"`
	// Harmful and Room are the findings that concern messages, and those that only cost room.
	Harmful  uint64 `json:"harm"`
	Harmless uint64 `json:"room"`
	// Young objects belong to nothing, but may be of a call that is under way: whether they are left over shows after YoungUntil.
	Young      uint64    `json:"young,omitempty"`
	YoungBytes uint64    `json:"young_bytes,omitempty"`
	YoungUntil time.Time `json:"young_until,omitzero"`
}

// Sink takes what a check has to say, from one goroutine. An error ends the check.
type Sink interface {
	Found(f *Finding) error
	// Progress is called every now and then.
	Progress(s *Summary) error
}

// maxSuspects bounds what the first look remembers to be wrong.
const maxSuspects = 1_000_000

// checker is one run.
type checker struct {
	Deps
	Options
	log  *segment.Log
	sink Sink
	// suspects are findings by their id, and bad bytes by their hash, that the first look has noted.
	suspects map[string]bool
	bad      map[uint64]bool
	sum      Summary
	said     time.Time
	found    []*Finding
	// unsure: records are missing or wrong, so that what seems to be left over may belong to them.
	unsure bool
}

// Check looks at everything, and again if something seems wrong. It returns what it has seen; the error is of a store that
// does not answer, of the sink, or of ctx.
func Check(ctx context.Context, d Deps, o Options, sink Sink) (*Summary, error) {
	c := &checker{Deps: d, Options: o, sink: sink, suspects: make(map[string]bool), bad: make(map[uint64]bool)}
	c.log = segment.New(segment.Deps{Meta: d.Meta, Blob: d.Blob, IDs: d.IDs, Clock: d.Clock})
	if err := newLook(c).run(ctx); err != nil {
		return &c.sum, err
	}
	if len(c.suspects)+len(c.bad) == 0 {
		return &c.sum, nil
	}
	c.sum = Summary{SecondPass: true}
	second := newLook(c)
	second.again = true
	if err := second.run(ctx); err != nil {
		return &c.sum, err
	}
	return &c.sum, c.finish(ctx)
}

// finish repairs what the second look has confirmed, if it is to, and reports it.
func (c *checker) finish(ctx context.Context) error {
	compact := false
	for _, f := range c.found {
		if f.Harmless && c.unsure {
			f.fix, f.Remedy = nil, "none until the other findings are settled: it may belong to what is missing"
		}
		if !c.Repair || f.fix == nil {
			continue
		}
		if err := f.fix(ctx); err != nil {
			return err
		}
		f.Repaired, compact = true, compact || f.Harmless
	}
	if compact {
		if err := c.Compactor.CollectAll(ctx); err != nil {
			return err
		}
	}
	for _, f := range c.found {
		if !f.Repaired {
			c.count(f)
		}
		if err := c.sink.Found(f); err != nil {
			return err
		}
	}
	return nil
}

func (c *checker) count(f *Finding) {
	if f.Harmless {
		c.sum.Harmless++
	} else {
		c.sum.Harmful++
	}
}

// every is how often progress is told.
const every = time.Second

func (c *checker) progress() error {
	if time.Since(c.said) < every {
		return nil
	}
	c.said = time.Now()
	return c.sink.Progress(&c.sum)
}
