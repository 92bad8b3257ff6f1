package dynamometa_test

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/meter"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestProducerUnits holds what a commit costs, rolls included, by how many idempotent producers write to the segment. The
// numbers are in docs/internals/decisions/0019.
func TestProducerUnits(t *testing.T) {
	c := client(endpoint(t), nil)
	for _, tc := range []struct {
		producers   int
		write, read float64
	}{{1, 2.2, 0}, {32, 4, 0}, {1000, 7, 1}} {
		t.Run(fmt.Sprint(tc.producers), func(t *testing.T) {
			m := meter.New()
			store := m.Meta(dynamometa.New(c, newTable(t, c), dynamometa.Options{}))
			ids, now := queue.NewIDs(rand.NewChaCha8([32]byte{1})), time.UnixMilli(1_785_000_000_000)
			log := segment.New(segment.Deps{Meta: store, IDs: ids, Clock: func() time.Time { return now }})
			if _, err := store.Apply(t.Context(), meta.Put{Record: &record.Head{Segment: segID, Range: queue.Ring()}, Version: 1}); err != nil {
				t.Fatal(err)
			}
			at := queue.MillisOf(now)
			run := func(from, to int) meter.Row {
				before := m.Snapshot()
				for i := from; i < to; i++ {
					_, err := log.Append(t.Context(), segment.Commit{
						Segment: &record.Segment{ID: segID, Range: queue.Ring()}, At: at, Deadline: at.Add(queue.CommitTimeout),
						Producer: &record.Sequence{ID: fmt.Sprintf("0abcdefgh%07d", i%tc.producers), Number: uint64(i) + 1},
						Refs: []record.Ref{{
							Kind: record.RefBatch, ID: ids.Nonce(), Object: record.PayloadID(at, ids.ID()), Inline: true, Len: 1400,
							Prefix: 300, CRC: 1 << 30, HasCRC: true, Count: 1, Created: at, Bytes: 1000,
						}},
					})
					if err != nil {
						t.Fatal(err)
					}
				}
				return m.Snapshot().Sub(before).Total()
			}
			const warm, commits = 3 * queue.RollRefs, 4 * queue.RollRefs
			run(0, warm)
			got := run(warm, warm+commits)
			write, read := float64(got.WriteUnits)/commits, float64(got.ReadUnits)/commits
			t.Logf("%.2f write and %.2f read units a commit", write, read)
			if write > tc.write || read > tc.read {
				t.Errorf("%.2f write and %.2f read units a commit, want at most %v and %v", write, read, tc.write, tc.read)
			}
		})
	}
}
