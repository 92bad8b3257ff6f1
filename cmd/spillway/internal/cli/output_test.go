package cli

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
)

func TestZeroSettingsAreReadable(t *testing.T) {
	_, run := agingServer(t, false)
	run("topic create a", 0)
	run("subscription create a s --backoff 0s,0s,10m", 0)
	run("status a s", 0, "0s, 0s, 10m0s", "unlimited")
}

func TestMessageTablesShortenKeysAndAgreeWithStatus(t *testing.T) {
	_, run := agingServer(t, false)
	key := strings.Repeat("k", 1000)
	short := " " + key[:render.ShownKey-1] + "… "
	run("topic create dead", 0)
	run("produce a --create --key-value "+key, 0)
	run("subscription create a s --max-deliveries 5 --dead-letter-topic dead", 0)
	run("peek a", 0, short)
	run("peek a -o json", 0, key)
	run("consume a s --exec false --retry-delay 10m", 6)
	run("pending list a s", 0, short, " waiting ")
	run("pending retry a s --all", 0)
	run("pending list a s", 0, " ready ")
	run("subscription update a s --max-deliveries 1", 0, "0 ready, 0 in flight, 2 waiting")
	run("pending list a s", 0, " waiting ")
	run("pending dead-letter a s --all --yes", 0)
	run("dead-letters dead", 0, short)
}
