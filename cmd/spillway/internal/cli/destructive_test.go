package cli

import (
	"fmt"
	"regexp"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
)

// TestDryRunAgreesWithServer compares the count of a dry run with what the server then drops, across a split and a fork.
func TestDryRunAgreesWithServer(t *testing.T) {
	for _, topic := range []string{"a", "fork"} {
		t.Run(topic, func(t *testing.T) {
			days, run := agingServer(t, false)
			ids := regexp.MustCompile(`(?m)^(\w{16})-\d+`)
			days.Store(-4)
			run("topic create a", 0)
			run("produce a", 0)
			days.Store(-2)
			run("produce a", 0)
			run("segments split a "+ids.FindStringSubmatch(run("peek a", 0))[1], 0)
			days.Store(0)
			run("produce a --key-value k", 0)
			run("topic fork a fork", 0)
			last := ids.FindAllString(run("peek a --key k", 0), -1)[1]
			run("subscription create "+topic+" s", 0)

			run("topic update "+topic+" --retention-age 1d --dry-run", 0, "drop 4 stored")
			run("topic update "+topic+" --retention-consumed 3d --dry-run", 0, "drop 0 stored") // s has consumed nothing
			run("subscription seek "+topic+" s --dry-run --to "+last, 0, "skip 5 unfinished")
			for _, step := range []struct {
				before string
				want   uint64
			}{{"earliest", 0}, {"3d", 2}, {"3d", 0}, {last, 3}, {"latest", 1}} {
				command := fmt.Sprintf("topic truncate %s --before %s", topic, step.before)
				run(command+" --dry-run", 0, "drop "+render.MessageCount(step.want))
				run(command, 0, ": "+render.MessageCount(step.want)+" dropped")
			}
		})
	}
}

func TestDryRunCountsLossToSizeLimit(t *testing.T) {
	_, run := agingServer(t, false)
	run("topic create large", 0)
	run("produce large", 0)
	run("topic update large --retention-bytes 1MB --dry-run", 0, "drop 50 stored messages")
	run("topic update large --retention-bytes 2MB --dry-run", 0, "drop 0 stored messages")
}

func TestDryRunRefusesWhatTheUpdateRefuses(t *testing.T) {
	_, run := agingServer(t, false)
	run("topic create a --retention-age 1h", 0)
	for _, mode := range []string{" --dry-run", ""} {
		run("topic update a --retention-age 5s"+mode, 2, "must be 60 to")
		run("topic update a --retention-consumed 2h"+mode, 2, "must be below")
		run("topic update a --retention-consumed 30m"+mode, 0)
	}
}
