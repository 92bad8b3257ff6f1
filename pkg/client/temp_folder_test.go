package client

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/lib/tempbody"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func TestUnusableTempFolderEndsTheRunUncounted(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "missing")
	t.Setenv("TMPDIR", missing)
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(3)
		r := consume(t, s, ConsumerOptions{Parallelism: 1}, func(ctx context.Context, m *Received) error {
			if m.ID.Offset == 0 {
				return nil
			}
			if _, err := m.File(ctx); m.ID.Offset == 2 { // the other handler does without the file
				return fmt.Errorf("convert: %w", err)
			}
			return nil
		})
		err := <-r.done
		if !hasType[*TempFolderError](err) || !errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), "(TMPDIR) "+missing) {
			t.Errorf("got %v", err)
		}
		if len(s.done) != 2 || len(s.releases) != 1 || s.releases[0].CountDelivery == nil {
			t.Errorf("got %d acks and the releases %+v", len(s.done), s.releases)
		}
	})
}

func TestLackOfSpaceCountsOnlyIfTheBodyNeverFits(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		verdict  tempbody.Verdict
		messages int
		want     string
	}{
		"never fits":         {tempbody.NeverFits, 1, "[true true true]"},
		"crowded and alone":  {tempbody.Crowded, 1, "[false true true]"},
		"crowded by another": {tempbody.Crowded, 2, "[false false false]"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(row.messages)
				r := consume(t, s, ConsumerOptions{}, func(_ context.Context, m *Received) error {
					if m.ID.Offset == 1 {
						<-m.Stopping()
						return nil
					}
					time.Sleep(time.Second)
					return fmt.Errorf("convert: %w", &TempFolderError{Verdict: row.verdict, Err: errLost})
				})
				r.until("three releases", func(s *fakeServer) bool { return len(s.releases) == 3 })
				r.mustStop()
				var counted []bool
				for _, release := range s.releases[:3] {
					counted = append(counted, release.CountDelivery == nil)
					if *release.Delay < 1 {
						t.Errorf("got the release %q, want a delay", describeRelease(release))
					}
				}
				if fmt.Sprint(counted) != row.want {
					t.Errorf("counted: got %v, want %s", counted, row.want)
				}
			})
		})
	}
}
