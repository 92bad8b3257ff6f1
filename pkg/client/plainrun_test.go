package client

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func encodeRuns(t testing.TB, runs ...wire.Run) string {
	t.Helper()
	body, err := json.Marshal(wire.RunsAnswer{Runs: runs})
	if err != nil {
		t.Fatal(err)
	}
	return string(body) + "\n"
}

func plainRun() wire.Run {
	return wire.Run{Count: 3, Segment: fakeSegment, Offset: 70, CreatedAt: 1_800_000_000_001, VisibleAt: 1_800_000_000_002}
}

func TestParsePlainRun(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*wire.Run)
		ok     bool
	}{
		"plain":        {func(*wire.Run) {}, true},
		"offset 0":     {func(r *wire.Run) { r.Offset = 0 }, true},
		"expiring":     {func(r *wire.Run) { r.ExpiresAt = r.CreatedAt + 500 }, true},
		"second run":   {func(r *wire.Run) { r.First = 1 }, false},
		"duplicate":    {func(r *wire.Run) { r.Duplicate = true }, false},
		"warning":      {func(r *wire.Run) { r.Warnings = []string{delayIgnored} }, false},
		"error":        {func(r *wire.Run) { r.Error = &wire.Error{Code: queue.CodeTooLarge} }, false},
		"delayed":      {func(r *wire.Run) { r.DelayedID = "x" }, false},
		"escaped text": {func(r *wire.Run) { r.Segment = `a"b` }, false},
	} {
		want := plainRun()
		c.change(&want)
		if got, ok := parsePlainRun([]byte(encodeRuns(t, want))); ok != c.ok || ok && !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %t; want %+v, %t", name, got, ok, want, c.ok)
		}
	}
}

// Whatever parsePlainRun accepts, encoding/json must decode to the same run.
func FuzzParsePlainRun(f *testing.F) {
	body := encodeRuns(f, plainRun())
	f.Add(encodeRuns(f, plainRun(), plainRun()))
	f.Add(strings.Replace(body, ":70,", ":070,", 1))
	for i := range len(body) + 1 {
		f.Add(body[:i])
	}
	f.Fuzz(func(t *testing.T, body string) {
		run, ok := parsePlainRun([]byte(body))
		if !ok {
			return
		}
		var want wire.RunsAnswer
		if err := json.Unmarshal([]byte(body), &want); err != nil || !reflect.DeepEqual([]wire.Run{run}, want.Runs) {
			t.Errorf("%q: got %+v, but encoding/json returns %+v, %v", body, run, want.Runs, err)
		}
	})
}
