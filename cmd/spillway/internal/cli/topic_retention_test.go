package cli

import (
	"bytes"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// agingServer starts a server whose clock is ahead by days. run checks a command's exit code and output, and returns
// the output.
func agingServer(t *testing.T, payloadTTL bool) (days *atomic.Int64, run func(command string, wantCode int, want ...string) string) {
	t.Helper()
	days = new(atomic.Int64)
	clock := func() time.Time { return time.Now().AddDate(0, 0, int(days.Load())) }
	sys := system.New(system.Deps{
		Meta: memmeta.New(t), Blob: memblob.New(t, clock, memblob.Options{}), IDs: seed.IDs(t), Clock: clock, Profile: system.Profile{PayloadTTL: payloadTTL},
	})
	server := httptest.NewServer(rest.New(sys, rest.Deps{}))
	t.Cleanup(server.Close)
	return days, func(command string, wantCode int, want ...string) string {
		t.Helper()
		input := "one\ntwo\n"
		if command == "produce large" {
			input = strings.Repeat(strings.Repeat("x", 10_000)+"\n", 150)
		}
		var out, errs bytes.Buffer
		code := Main(Program{
			Args:  append(strings.Fields(command), "--endpoint", server.URL),
			Stdin: strings.NewReader(input), Stdout: &out, Stderr: &errs, LookupEnv: func(string) (string, bool) { return "", false },
		})
		got := out.String() + errs.String()
		if code != wantCode {
			t.Fatalf("%s: got exit code %d, want %d: %s", command, code, wantCode, got)
		}
		for _, text := range want {
			if !strings.Contains(got, text) {
				t.Errorf("%s: %q is missing from\n%s", command, text, got)
			}
		}
		return got
	}
}

// TestUpdateNamesLostMessages verifies that, on a store with a TTL, raising the retention age too late for some
// messages is a partial failure.
func TestUpdateNamesLostMessages(t *testing.T) {
	days, run := agingServer(t, true)
	run("topic create orders --retention-age 7d", 0)
	run("produce orders", 0)
	days.Store(8)
	run("produce orders", 0)
	run("topic update orders --retention-age 30d", 6, "2 stored", "2 messages, 6 B, expired by a former", "-0 to ", "2 of 4 messages were not saved")
	run("topic show orders", 0, "2 stored", "expired by a former", "the compactor is moving")
	run("topic update orders --attribute team=shop", 0)
}

func TestRaiseNamesSubscriptionsThatSkipped(t *testing.T) {
	days, run := agingServer(t, false)
	run("topic create a --retention-age 1d", 0)
	for _, name := range []string{"late", "idle", "prompt"} {
		run("subscription create a "+name, 0)
	}
	run("produce a", 0)
	run("consume a prompt", 0, "one\ntwo\n")
	days.Store(2)
	run("consume a late", 0)
	run("subscription show a late --output json", 0, "dropped_unread")
	got := run("topic update a --retention-age 7d", 6, "subscription late has skipped up to 2 messages", "subscription seek a late --to earliest")
	if strings.Contains(got, "subscription idle") || strings.Contains(got, "subscription prompt") {
		t.Errorf("a subscription that lost nothing is named:\n%s", got)
	}
	run("subscription seek a late --to earliest", 0)
	run("consume a late", 0, "one\ntwo\n")
	run("consume a idle", 0, "one\ntwo\n")
	run("topic update a --retention-age 30d", 0)
}

// Messages that are too old for the new age too are not restored by a seek, so the command must not advise one for them.
func TestRaiseCountsOnlyMessagesThatASeekRestores(t *testing.T) {
	days, run := agingServer(t, false)
	run("topic create a --retention-age 1d", 0)
	for _, name := range []string{"never", "stopped", "late"} {
		run("subscription create a "+name, 0)
	}
	run("produce a", 0)
	days.Store(2)
	run("consume a stopped", 0)
	days.Store(4)
	run("produce a", 0)
	days.Store(6)
	run("consume a late", 0)
	got := run("topic update a --retention-age 3d", 6, "subscription late has skipped up to 2 messages")
	if strings.Contains(got, "subscription never") || strings.Contains(got, "subscription stopped") {
		t.Errorf("a subscription that skipped no readable message is named:\n%s", got)
	}
	run("subscription delete a late --yes", 0)
	if got := run("topic update a --retention-age 4d", 0); strings.Contains(got, "warning") {
		t.Errorf("got a warning although a seek would restore nothing:\n%s", got)
	}
	run("consume a never", 0, "one\ntwo\n")
	run("consume a stopped", 0, "one\ntwo\n")
}

func TestLowerRetentionNamesLosses(t *testing.T) {
	days, run := agingServer(t, false)
	run("topic create a", 0)
	run("subscription create a idle", 0)
	run("subscription create a prompt", 0)
	run("produce a", 0)
	days.Store(2)
	run("produce a", 0)
	run("consume a prompt", 0)
	if got := run("topic update a --retention-age 3d --retention-bytes 1GB", 0); strings.Contains(got, "warning") {
		t.Errorf("got a warning for limits that drop nothing:\n%s", got)
	}
	got := run("topic update a --retention-age 1d", 0, "subscription idle loses up to 2 unread messages")
	if strings.Contains(got, "subscription prompt") {
		t.Errorf("a subscription that loses nothing is named:\n%s", got)
	}

	run("topic create large", 0)
	run("subscription create large idle", 0)
	run("produce large", 0)
	run("topic update large --retention-bytes 1MB", 0, "subscription idle loses up to 50 unread messages")
}
