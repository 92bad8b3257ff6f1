package history_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/features/history"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// storedToken was issued on timeline 1, by a primary that started at 2 and appended from offset 3 on.
const storedToken = "AQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAQAAAAAAAAACAAAAAAAAAAM"

func TestStoredTokenKeepsItsMeaning(t *testing.T) {
	old, promoted := primary.ID{Timeline: 1, Started: 2}, primary.ID{Timeline: 2, Started: 1}
	if got := history.New(nil, old, nil).TokenOf(&record.Head{Next: 3}); got != storedToken {
		t.Errorf("token = %s, want %s", got, storedToken)
	}
	head := &record.Head{Next: 20, Primaries: record.Primaries{{}, {Primary: old, First: 3}, {Primary: promoted, First: 5}}}
	for id, want := range map[primary.ID]queue.Offset{promoted: 5, old: 9, {}: 9} {
		if got := history.New(nil, id, nil).Resume(head, storedToken, 9); got != want {
			t.Errorf("on primary %v: resumed at %d, want %d", id, got, want)
		}
	}
}

func TestResumeAfterTheHeadHasForgottenTheToken(t *testing.T) {
	first, second, current := primary.ID{Timeline: 1, Started: 1}, primary.ID{Timeline: 1, Started: 2}, primary.ID{Timeline: 1, Started: 3}
	token := history.New(nil, second, nil).TokenOf(&record.Head{Next: 5, Primaries: record.Primaries{{Primary: first}}})
	head := &record.Head{Next: 20, Primaries: record.Primaries{{Primary: current, First: 15}}}
	for name, tc := range map[string]struct {
		intact primary.Set
		want   queue.Offset
	}{
		"its issuer is intact":          {primary.Set{second: true}, 9},
		"only an earlier one is intact": {primary.Set{first: true}, 5},
		"none is intact":                {nil, 0},
	} {
		if got := history.New(nil, current, tc.intact).Resume(head, token, 9); got != tc.want {
			t.Errorf("%s: resumed at %d, want %d", name, got, tc.want)
		}
	}
}

func FuzzToken(f *testing.F) {
	for _, text := range []string{storedToken, storedToken[:30], "", "AQ", "?"} {
		f.Add(text)
	}
	s := history.New(nil, primary.ID{Timeline: 2}, nil)
	f.Fuzz(func(t *testing.T, text string) {
		token := history.Token(text)
		got := s.Resume(&record.Head{Next: 5}, token, 9)
		if s.Stale(token) && (got > 5 || token.Validate() != nil) || !s.Stale(token) && got != 9 {
			t.Errorf("resumed at %d with token %q", got, token)
		}
	})
}
