package sqsapi_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
)

func TestQuietTenantDoesNotWaitForANoisyOne(t *testing.T) {
	for _, backlog := range []int{200, 2000} {
		simulate(t, func(r *rig) {
			q := r.create("q")
			for range backlog / 10 {
				r.send(q, slices.Repeat([]string{"noisy/"}, 10)...)
			}
			r.send(q, "quiet/")
			var got []types.Message
			for range 5 {
				got = append(got, r.receive(q, 10)...)
			}
			r.has(bodies(got), "quiet/")
			r.split("q", "quiet")
			// A receive begins at a random segment, so from here on five is the bound of the mean.
			const quiet = 40
			receives := 0
			for range quiet {
				r.send(q, "quiet/")
				for came := false; !came; came = strings.Contains(bodies(r.receive(q, 10)), "quiet/") {
					if receives++; receives > 5*quiet {
						r.Fatalf("behind %d messages, %d quiet ones took over %d receives", backlog, quiet, 5*quiet)
					}
				}
			}
		})
	}
}
