package host_test

import (
	"testing"

	"github.com/spillway-mq/spillway/functions/internal/host"
)

func TestCacheGrowsWithTheMemoryOfFunctionsThatClaim(t *testing.T) {
	for _, tc := range []struct {
		function           string
		memoryMiB, wantMiB int
	}{
		{"consume", 0, 8},
		{"consume", 256, 8},
		{"consume", 512, 50},
		{"sqs", 512, 50},
		{"consume", 3008, 64},
		{"produce", 512, 8},
		{"compactor", 1024, 8},
	} {
		c := host.Config{Function: tc.function, MemoryMiB: tc.memoryMiB}
		if got := int(c.CacheBytes() >> 20); got != tc.wantMiB {
			t.Errorf("%s with %d MiB caches %d MiB, want %d", tc.function, tc.memoryMiB, got, tc.wantMiB)
		}
	}
}
